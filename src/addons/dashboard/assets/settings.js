// What the user chose, kept in the browser.

const read = (name, otherwise) => localStorage.getItem(`skiff.${name}`) ?? otherwise;
const isDark = () => matchMedia("(prefers-color-scheme: dark)").matches;

export const settings = {
  get namespace() { return read("namespace", ""); },
  set namespace(value) { localStorage.setItem("skiff.namespace", value); },
  get theme() { return read("theme", isDark() ? "dark" : "light"); },
  set theme(value) {
    localStorage.setItem("skiff.theme", value);
    this.apply();
  },
  apply() { document.documentElement.dataset.theme = this.theme; },
};

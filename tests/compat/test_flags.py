"""The check of flags must notice a name that is gone, although a longer name or a text still contains it."""

import tempfile
import unittest
from pathlib import Path

import flags

HELP = """\
Options:
  -t, --token <TOKEN>      Token of the cluster [env:
                           SKIFF_TOKEN]
      --token-file <FILE>  File with the value of
                           --token, or of SKIFF_TOKEN [env: SKIFF_TOKEN_FILE=]
      --disable <NAME>
          Leave out a component [alias:
          --no-deploy]
      --disable-agent
          Like --disable, for the node

Variables:
  SKIFF_INSTALL_NAME       Name of the service
  SKIFF_INSTALL_NAME_FILE  File with SKIFF_INSTALL_NAME in it
"""
SCRIPT = """\
#   SKIFF_INSTALL_URL        address of the releases
#   SKIFF_INSTALL_URL_FILE   file with $SKIFF_INSTALL_URL in it
url=${SKIFF_INSTALL_URL:-}
[ -n "$url" ] || url=$(cat "$SKIFF_INSTALL_URL_FILE") || fail "set SKIFF_INSTALL_URL"
"""
# Answers as clap does. It has the hidden flags --quiet and --level VALUE.
PROGRAM = """\
#!/bin/sh
case $2 in
--help | --quiet) cat "$0.help" ;;
--level) echo "error: a value is required for '--level <VALUE>'" >&2; exit 2 ;;
*) echo "error: unexpected argument '$2' found" >&2; exit 2 ;;
esac
"""
OF_SERVER = ["--token", "--disable", "--no-deploy", "--quiet", "--level", "SKIFF_TOKEN", "SKIFF_INSTALL_NAME"]
RELEASED = [*(f"server: {name}" for name in OF_SERVER), "install.sh: SKIFF_INSTALL_URL"]


def lost_without(text: str) -> list[str]:
    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        (folder / "skiff").write_text(PROGRAM)
        (folder / "skiff").chmod(0o755)
        (folder / "skiff.help").write_text(HELP.replace(text, ""))
        (folder / "install.sh").write_text(SCRIPT.replace(text, ""))
        return flags.lost(str(folder / "skiff"), folder, RELEASED)


class Removal(unittest.TestCase):
    def test_listed_and_hidden_names_are_kept(self) -> None:
        self.assertEqual(lost_without(""), [])

    def test_a_longer_flag_does_not_keep_a_flag(self) -> None:
        self.assertEqual(lost_without("-t, --token <TOKEN>"), ["server: --token"])
        self.assertEqual(lost_without("--disable <NAME>"), ["server: --disable"])

    def test_a_mention_does_not_keep_a_variable(self) -> None:
        self.assertEqual(lost_without("[env:\n"), ["server: SKIFF_TOKEN"])
        self.assertEqual(lost_without("  SKIFF_INSTALL_NAME       Name of the service"), ["server: SKIFF_INSTALL_NAME"])

    def test_the_installer_must_list_and_read_its_variable(self) -> None:
        self.assertEqual(lost_without("url=${SKIFF_INSTALL_URL:-}"), ["install.sh: SKIFF_INSTALL_URL"])
        self.assertEqual(lost_without("#   SKIFF_INSTALL_URL  "), ["install.sh: SKIFF_INSTALL_URL"])

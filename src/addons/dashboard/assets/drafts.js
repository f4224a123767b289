// @ts-check
// Text that was typed and not yet applied. It outlasts the views, and a session that expires.
//
// Drafts stay in memory only, as they may hold Secrets. So the browser asks before it closes or reloads the page.

/** @type {Map<string, {stored?: string, text: string}>} by the path of the object */
export const drafts = new Map();

/** @type {string | null} */
let author;

/**
 * Forgets the drafts of anybody else.
 * @param {string | null} username
 */
export function keepDraftsOf(username) {
  if (username !== author) drafts.clear();
  author = username;
}

addEventListener("beforeunload", (event) => {
  if (drafts.size > 0) event.preventDefault();
});

// What dashboard.mjs gives each group of checks. Only the linter reads this file.

import type { Page } from "playwright-core";

export as namespace browser;
export type { Page, Route, WebSocketRoute } from "playwright-core";

type Kubectl = (args: string[], input?: string) => string;

export interface Tools {
  check(name: string, test: () => unknown): Promise<void>;
  kubectl: Kubectl;
  /** kubectl in the namespace of the group. */
  own: Kubectl;
  create(...objects: object[]): void;
  page: Page;
  /** Signs in as the administrator. */
  url: string;
  at(hash: string): Promise<unknown>;
  /** As the administrator, without a token. */
  signIn(token?: string): Promise<void>;
}

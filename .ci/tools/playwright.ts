export type { Browser, BrowserContextOptions, Locator, Page } from "playwright-core";
export { chromium } from "playwright-core";

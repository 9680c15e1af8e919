// Starts development clusters and Chromium for the console's tests.

import assert from "node:assert/strict";
import { chromium } from "playwright-core";

export { MERIDIAN, startCluster } from "./cluster.js";

/** Fails a test that hangs; no result depends on it. */
const PATIENCE_MS = 90_000;

export const startBrowser = () => chromium.launch({ executablePath: process.env.CHROMIUM ?? "/usr/bin/chromium" });

/**
 * Opens a page, runs `steps`, and fails on any console error, dialog or request to another origin.
 * `expected` matches the failed requests that the test provokes, which Chromium also logs.
 */
export async function withPage(browser, url, { expected, prepare, ...options }, steps) {
  const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, ...options });
  context.setDefaultTimeout(PATIENCE_MS);
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(`uncaught: ${error.stack}`));
  page.on("console", (message) => {
    const text = `${message.text()} ${message.location().url}`;
    const isExpected = text.startsWith("Failed to load resource") && expected?.test(text);
    if (["error", "warning"].includes(message.type()) && !isExpected) faults.push(text);
  });
  page.on("request", (request) => {
    if (new URL(request.url()).origin !== new URL(url).origin) faults.push(`outside request: ${request.url()}`);
  });
  page.on("dialog", (dialog) => {
    if (dialog.type() !== "confirm") faults.push(`dialog: ${dialog.message()}`);
    return dialog.accept();
  });
  try {
    await prepare?.(page);
    await page.goto(url);
    await steps(page);
  } catch (error) {
    error.message += `\nThe page showed:\n${await page.locator("body").innerText()}\n${faults.join("\n")}`;
    throw error;
  } finally {
    await context.close();
  }
  assert.deepEqual(faults, []);
}

export const region = (page, name) => page.getByRole("region", { name, exact: true });

export const button = (scope, name) => scope.getByRole("button", { name, exact: true });

/** Waits until the text is shown. */
export const shows = (scope, text) => scope.getByText(text).first().waitFor();

/** Waits until an editor lists exactly these values, in any order. */
export async function showsValues(editor, values) {
  const list = editor.getByRole("list", { name: "Values" });
  const complete = values.reduce((it, value) => it.filter({ has: editor.page().getByText(value, { exact: true }) }), list);
  await complete.locator(`li:nth-child(${values.length}):last-child`).waitFor();
}

export async function write(editor, value, level, action = "Write") {
  await editor.getByLabel("New value").fill(value);
  await editor.getByLabel("Write at").selectOption(level);
  await button(editor, action).click();
}

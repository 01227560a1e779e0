// Drives Chromium, and records script errors, violations of the content security policy and requests to other hosts.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { pathToFileURL } from 'node:url';

import { inProject, until } from './cluster.mjs';

const require = createRequire(inProject('target/clients/'));
const { default: puppeteer } = await import(pathToFileURL(require.resolve('puppeteer-core')));
const AXE = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');
const TYPES = { html: 'text/html', css: 'text/css', svg: 'image/svg+xml', js: 'text/javascript' };

// The same fonts on every machine that has them, so that pictures can be compared.
const alias = (family, font) => `<match><test name="family"><string>${family}</string></test><edit name="family" mode="assign" binding="strong"><string>${font}</string></edit></match>`;
const fonts = [...['sans', 'sans-serif', 'system-ui'].map((family) => alias(family, 'Inter')), ...['monospace', 'Monospace'].map((family) => alias(family, 'JetBrains Mono'))];
writeFileSync('fonts.conf', `<fontconfig><dir>/usr/share/fonts</dir><cachedir>${process.cwd()}/fonts</cachedir>${fonts.join('')}</fontconfig>`);

export const browser = await puppeteer.launch({
  executablePath: execFileSync('which', ['chromium'], { encoding: 'utf8' }).trim(),
  env: { ...process.env, FONTCONFIG_FILE: `${process.cwd()}/fonts.conf` },
  args: [...(process.getuid() === 0 ? ['--no-sandbox'] : []), '--disable-gpu', '--no-proxy-server', '--font-render-hinting=none', '--disable-lcd-text'],
});
const faults = [];

async function serveSources(page) {
  const session = await page.createCDPSession();
  await session.send('Fetch.enable', { patterns: [{ urlPattern: '*/console/*' }, { resourceType: 'Document' }] });
  session.on('Fetch.requestPaused', ({ requestId, request }) => {
    if (request.url.endsWith('/console/login')) return session.send('Fetch.continueRequest', { requestId });
    const name = request.url.split('/console/')[1] ?? 'index.html';
    const body = readFileSync(inProject(`src/admin/src/console/web/${name}`), 'base64');
    session.send('Fetch.fulfillRequest', { requestId, body, responseCode: 200, responseHeaders: [{ name: 'content-type', value: TYPES[name.split('.').pop()] }] });
  });
}

export class Console {
  clicks = 0;

  static async open(address, { width = 1440, scheme = 'light' } = {}) {
    const context = await browser.createBrowserContext();
    const page = await context.newPage();
    const own = new URL(address).origin;
    await context.overridePermissions(own, ['clipboard-read', 'clipboard-sanitized-write']);
    page.on('pageerror', (error) => faults.push(error.stack ?? error.message));
    page.on('dialog', (dialog) => (dialog.type() === 'beforeunload' ? dialog.accept() : faults.push(`a dialog: ${dialog.message()}`)));
    page.on('console', (message) => /Content Security Policy|Trusted/.test(message.text()) && faults.push(message.text()));
    page.on('request', (request) => request.url().startsWith(`${address}/`) || faults.push(`a request to ${request.url()}`));
    if (process.env.CONSOLE_SOURCES) await serveSources(page);
    const view = Object.assign(new Console(), { page, address });
    await view.look(width, scheme);
    if (address.startsWith('https:')) await (await page.createCDPSession()).send('Security.setIgnoreCertificateErrors', { ignore: true });
    await page.goto(`${address}/`);
    return view;
  }

  async look(width, scheme) {
    await this.page.setViewport({ width, height: width > 1000 ? 900 : 844 });
    await this.page.emulateMediaFeatures([{ name: 'prefers-color-scheme', value: scheme }]);
  }

  async go(fragment) {
    await this.page.evaluate((hash) => new Promise((resolve) => ((location.hash = hash), setTimeout(resolve))), `#/${fragment}`);
  }

  text(selector = 'body') {
    return this.page.$eval(selector, (element) => element.innerText.replace(/\s+/g, ' '));
  }

  // Waits until the page shows all `parts`.
  async shows(...parts) {
    await until(`the page shows ${parts.join(' and ')}`, async () => {
      const text = await this.text();
      if (parts.every((part) => text.includes(part))) return true;
      throw new Error(`${text}\n${faults.join('\n')}`);
    });
  }

  // Clicks the first enabled control in `within` whose text starts with `label`.
  async click(label, within = 'body') {
    const find = (label, within) => [...document.querySelectorAll(`${within} :is(a, button:enabled, label)`)].find((control) => control.innerText.trim().startsWith(label));
    const control = await until(`a control ${label}`, async () => (await this.page.evaluateHandle(find, label, within)).asElement());
    await control.click();
    this.clicks++;
  }

  async fill(selector, text) {
    const input = await this.page.waitForSelector(selector);
    await input.evaluate((element) => (element.focus(), element.select()));
    await this.page.keyboard.sendCharacter(text);
  }

  async signIn(token) {
    await this.fill('[name=token]', token);
    await this.page.keyboard.press('Enter');
  }

  async settle() {
    await until('the page has loaded', () => this.page.evaluate(() => document.querySelector('h1') && !document.querySelector('.skeleton') && !document.body.innerText.includes('Checking…')));
  }

  // Returns the violations that axe-core finds, and whether the page is wider than the window.
  async violations() {
    if (!(await this.page.evaluate(() => 'axe' in window))) await this.page.evaluate(AXE);
    return this.page.evaluate(async () => {
      const { violations } = await window.axe.run({ preload: false, resultTypes: ['violations'] });
      const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 150)} ${nodes[0].failureSummary}`);
      return document.documentElement.scrollWidth > innerWidth ? [...found, 'the page is too wide'] : found;
    });
  }

  async screenshot(path) {
    const viewport = this.page.viewport();
    const height = await this.page.evaluate(() => document.documentElement.scrollHeight);
    await this.page.setViewport({ ...viewport, height: Math.min(height, 1700) });
    await this.page.screenshot({ path });
    await this.page.setViewport(viewport);
  }

  close() {
    return this.page.browserContext().close();
  }
}

export function finish() {
  assert.deepEqual(faults, []);
  process.exit(0);
}

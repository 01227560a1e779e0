// Takes the README's picture from the demo, once it has a few minutes of history.
import { Console, finish } from './support/browser.mjs';
import { api, inProject, startDemo, until } from './support/cluster.mjs';

const demo = await startDemo();
await until('the chart has twelve slots', async () => (await api(demo, 'GET /v1/traffic')).slots.length > 12, 180);
const view = await Console.open(demo);
await view.shows('Review the change');
await view.settle();
await view.screenshot(process.env.PICTURE ?? inProject('docs/images/overview.png'));
finish();

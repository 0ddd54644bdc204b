/** Starts the mesh of the website's dashboard in the browser, and then its server. The dashboard's scripts run next. */
import { serveHere } from './server.js'
import { Shop } from './shop.js'
import { actionsFor } from './scenario.js'

const shop = new Shop()
const opened = shop.open()
serveHere(shop.page, actionsFor(shop), opened)
void opened.then(() => shop.live())

/**
 * The few functions of Node that the server of the dashboard needs, for a browser. The bundle uses this file in place of
 * every module of Node. Functions without a use in a browser are missing.
 */
exports.setTimeout = ms => new Promise(resolve => globalThis.setTimeout(resolve, ms))
exports.EventEmitter = class {}
exports.join = (...parts) => parts.join('/')
exports.subscribe = () => {}
exports.unsubscribe = () => {}

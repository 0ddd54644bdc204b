const cachemesh = require.resolve('cachemesh/next')

module.exports = {
  cacheComponents: true,
  partialPrefetching: true,
  cacheHandler: cachemesh,
  cacheHandlers: { default: cachemesh, remote: cachemesh },
  cacheMaxMemorySize: 0
}

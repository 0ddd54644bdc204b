# The cache store of Rails. The argument is the server's address.
require 'active_support'
require 'active_support/cache/redis_cache_store'

ROUNDS = 20
# Without a handler, the store takes an error for a missing value.
raise_error = ->(exception:, **) { raise exception }
CACHE = ActiveSupport::Cache::RedisCacheStore.new(url: "unix://#{ARGV[0]}", read_timeout: 60, error_handler: raise_error)

def expect(actual, expected)
  raise "#{actual.inspect} instead of #{expected.inspect}" if actual != expected
end

def use(number)
  names = %w[a b c].map { |part| "user #{number} #{part}" }
  user = { name: 'Ada', visits: [number] }
  expect CACHE.increment('visits'), number
  expect CACHE.fetch(names[0], expires_in: 600) { user }, user
  expect CACHE.fetch(names[0]) { 'another' }, user
  CACHE.write_multi(names.to_h { |name| [name, user] }, expires_in: 600)
  expect CACHE.read_multi(*names, 'nobody'), names.to_h { |name| [name, user] }
  CACHE.delete_matched("user #{number} *")
  expect CACHE.exist?(names[0]), false
end

[1, 1 + ROUNDS].each do |first|
  (first...first + ROUNDS).each { |number| use(number) }
  puts 'done'
  $stdout.flush
  $stdin.gets
end

"""django-redis: the cache of Django, with the additions that most applications use. The argument is the server's address."""
import sys

from django.conf import settings

BACKEND = 'django_redis.cache.RedisCache'
settings.configure(CACHES={'default': {'BACKEND': BACKEND, 'LOCATION': f'unix://{sys.argv[1]}?db=1'}})

from django.core.cache import cache  # noqa: E402

ROUNDS = 20


def use(number):
    names = [f'user {number} {part}' for part in 'abc']
    user = {'name': 'Ada', 'visits': [number]}
    assert cache.add('visits', 0) == (number == 1)
    assert cache.incr('visits') == number
    cache.set_many(dict.fromkeys(names, user), timeout=600)
    assert cache.get_many([*names, 'nobody']) == dict.fromkeys(names, user)
    assert 0 < cache.ttl(names[0]) <= 600
    with cache.lock('report', timeout=600):
        assert not cache.set('report', 'taken', nx=True)
    assert cache.delete_pattern(f'user {number} *') == 3
    assert cache.get(names[0]) is None


for first in (1, 1 + ROUNDS):
    for number in range(first, first + ROUNDS):
        use(number)
    print('done', flush=True)
    sys.stdin.readline()

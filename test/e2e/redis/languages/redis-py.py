"""redis-py: counters, and locks that two clients want at the same time. The arguments are two servers of one mesh."""
import sys
from threading import Thread

from redis import Redis

ROUNDS = 20
clients = [Redis(unix_socket_path=path, db=2) for path in sys.argv[1:3]]
holders = []
mistakes = []


def take_locks(client):
    for _ in range(ROUNDS):
        with client.lock('lock', timeout=600, sleep=0.005):
            holders.append(client)
            client.ping()
            if holders != [client]:
                mistakes.append(f'{len(holders)} clients have the lock')
            holders.clear()


def count(client, first):
    for number in range(first, first + ROUNDS):
        counts = client.pipeline().incr('visits').hincrby('pages', 'home').execute()
        if counts != [number, number]:
            mistakes.append(f'{counts} instead of {number}')


for first in (1, 1 + ROUNDS):
    threads = [Thread(target=take_locks, args=[client]) for client in clients]
    threads.append(Thread(target=count, args=[clients[0], first]))
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print('done', flush=True)
    sys.stdin.readline()
if mistakes:
    sys.exit('\n'.join(mistakes))

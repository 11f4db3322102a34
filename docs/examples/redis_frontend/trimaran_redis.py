"""A frontend with GET, SET, DEL and AUTH for redis-cli."""

from trimaran import Delete
from trimaran.errors import ApiError
from trimaran.hooks import hookimpl
from trimaran_support.tcp_frontend import tcp_frontend


async def read_length(connection, marker):
    line = await connection.read_line()
    if not line.startswith(marker) or int(line[1:]) < 0:
        raise ValueError
    return int(line[1:])


async def read_command(connection):
    """A command is an array of strings, each with its length: *2 $3 GET $1 k, on separate lines."""
    words = []
    for _ in range(await read_length(connection, b"*")):
        words.append(await connection.read(await read_length(connection, b"$")))
        if await connection.read_line():
            raise ValueError
    name, *arguments = words
    return [name.upper(), *arguments]


async def execute(client, command, login):
    match command:
        case [b"GET", key]:
            found = await client.get(key)
            return b"$-1" if found is None else b"$%d\r\n%b" % (len(found.value), found.value)
        case [b"SET", key, value]:
            await client.put(key, value)
            return b"+OK"
        case [b"DEL", *keys] if keys:
            done = await client.txn(success=[Delete(key) for key in keys])
            return b":%d" % sum(result.deleted for result in done.results)
        case [b"AUTH", user, password]:
            login["token"] = await client.auth.authenticate(user.decode(), password.decode())
            return b"+OK"
    return b"-ERR use GET key, SET key value, DEL key... or AUTH user password"


async def serve(served, connection):
    login = {}  # anonymous until AUTH succeeds
    while True:
        try:
            command = await read_command(connection)
            async with served.client(connection.peer, **login) as client:
                reply = await execute(client, command, login)
        except ApiError as error:
            reply = b"-ERR " + b" ".join(error.text.encode().split())
        except ValueError:
            await connection.send(b"-ERR Protocol error\r\n")
            return
        await connection.send(reply + b"\r\n")


@hookimpl
def trimaran_frontend():
    return tcp_frontend("redis", "GET, SET and DEL for Redis clients", serve)

"""Programs that have detached from their terminal."""

from tests.lib.client.embedded.programs import run


def test_program_with_closed_standard_streams_starts_a_host(tmp_path):
    program = """
        import asyncio, os, trimaran

        async def main():
            output = os.dup(1)
            os.closerange(0, 3)
            async with trimaran.open_store("data") as store:
                os.write(output, b"%d" % await store.increment("n"))

        asyncio.run(main())
    """
    assert run(program, tmp_path) == ["1"]

"""`python -m tests.system.soak --minutes 20`: rounds of real clusters under load and maintenance, on the compiled build.

It builds the wheel first, unless TRIMARAN_SITE names an installed one.
"""

import random
import sys
import time

import click

from tests import build, evidence
from tests.compiled import run_compiled


@click.command(context_settings={"show_default": True})
@click.option("--minutes", default=20.0, help="No round begins after this time.")
@click.option("--first-seed", type=int, help="Seed of the first round; each seed is one combination. [default: random]")
def main(minutes, first_seed):
    if build.SITE is None:
        run_compiled(["tests.system.soak", *sys.argv[1:]])
    build.activate()
    from tests.system.soak.combination import draw
    from tests.system.soak.rounds import run_round

    began = time.monotonic()
    seed = first = random.randrange(1_000_000) if first_seed is None else first_seed
    while seed == first or time.monotonic() - began < 60 * minutes:
        click.echo(f"[{time.monotonic() - began:4.0f} s] seed {seed}: {draw(seed)}")
        try:
            run_round(seed, lambda line: click.echo(f"  {line}"))
        except BaseException:
            for title, text in evidence.logs():
                click.echo(f"--- {title}\n{text}", err=True)
            click.echo(f"to repeat this round: python -m tests.system.soak --minutes 0 --first-seed {seed}", err=True)
            raise
        seed += 1
    click.echo(f"{seed - first} rounds passed in {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    main()

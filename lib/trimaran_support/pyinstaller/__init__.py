"""Tells PyInstaller where trimaran's hook is, through the `pyinstaller40` entry point."""

from pathlib import Path


def hook_directories() -> list[str]:
    return [str(Path(__file__).parent)]

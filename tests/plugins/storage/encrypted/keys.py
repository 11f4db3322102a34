"""Key files and settings for the tests of this folder."""

from click.testing import CliRunner

from trimaran_cli import main

SECRET = b"s3cret-value"


def cli(*words, exit_code=0):
    result = CliRunner().invoke(main, list(map(str, words)), catch_exceptions=False)
    assert result.exit_code == exit_code, result.output
    return result


def add_key(file):
    return cli("encryption", "add-key", file).stdout.strip()


def activate_new_key(file):
    cli("encryption", "activate-key", file, add_key(file))


def encrypted(key_file, **tables):
    return {"wrappers": ["encrypted"], "plugin_options": {"wrapper.encrypted": {"key_file": str(key_file)}, **tables}}


def flags(key_file):
    config = key_file.with_suffix(".toml")
    config.write_text(f'wrappers = "encrypted"\n[plugins.wrapper.encrypted]\nkey_file = "{key_file}"\n')
    return "--config-file", str(config)


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}

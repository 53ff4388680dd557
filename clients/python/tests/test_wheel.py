import importlib.util
import sys
import types
from pathlib import Path

HOOK = Path(__file__).parent.parent / "hatch_build.py"


def test_the_wheel_asks_for_the_c_library_that_the_program_needs(tmp_path, monkeypatch):
    # pip has the build tool in an environment of its own.
    interface = "hatchling.builders.hooks.plugin.interface"
    monkeypatch.setitem(sys.modules, interface, types.ModuleType(interface))
    sys.modules[interface].BuildHookInterface = object
    spec = importlib.util.spec_from_file_location("hatch_build", HOOK)
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)

    program = tmp_path / "queue"
    program.write_bytes(b"\x7fELF".ljust(18, b"\0") + b"\x3e\0\0GLIBC_2.9\0GLIBC_2.17\0GLIBC_2.2.5\0")
    program.chmod(0o755)
    monkeypatch.setenv("QUORATE_BINARY", str(program))
    hook, data = module.BinaryBuildHook(), {"shared_scripts": {}}
    hook.target_name = "wheel"
    hook.initialize("standard", data)
    assert data["tag"] == "py3-none-manylinux_2_17_x86_64"

    program.write_bytes(b"\x7fELF".ljust(18, b"\0") + b"\xb7\0")
    hook.initialize("standard", data)
    assert data["tag"] == "py3-none-manylinux2014_aarch64.manylinux_2_17_aarch64.musllinux_1_1_aarch64.musllinux_1_2_aarch64"

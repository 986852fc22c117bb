"""The requests that the servers implement, read from their source, so that the walk cannot omit one."""

import re

from harness.servers import ROOT


def source(path: str) -> str:
    return (ROOT / "src" / path).read_text()


NUMBERS = {name: int(number) for name, number in re.findall(r"(\w+) = (-?\d+) \"", source("protocol/remoting/code.rs").split("ResponseCode {")[0])}
OF_BROKER = [name for row in re.findall(r"^    (\w[\w |]*) =>", source("requests/table.rs"), re.MULTILINE) for name in row.split(" | ")]
OF_NAME_SERVER = re.findall(r"^ +Code::(\w+) =>", source("namesrv/lib.rs"), re.MULTILINE)

"""Creates network partitions between nodes, in a private network namespace.

Each node has its own source address. Clients connect from 127.0.0.1, and can reach both sides of a partition.
"""

import os
import shutil
import subprocess
import sys

INSIDE = "CORESLOT_OWN_NETWORK"
NODES = "127.0.1.0/24"
UNSHARE = ["unshare", "--map-root-user", "--net", "--mount"]
# The local routing table normally takes precedence, so move it after the blackhole rules.
SETUP = "link set lo up\nrule add pref 100 lookup local\nrule del pref 0\n"


def enter_own_network() -> bool:
    """Re-executes this script in a private network namespace. Returns whether it is running in one."""
    if os.environ.get(INSIDE) == str(os.getpid()):
        run_ip(SETUP)
        return True
    if shutil.which("unshare") and subprocess.run([*UNSHARE, "ip", "-batch", "-"], input=SETUP, text=True).returncode == 0:
        os.execvpe(UNSHARE[0], [*UNSHARE, sys.executable, *sys.argv], os.environ | {INSIDE: str(os.getpid())})
    return False


def directives(number: int) -> list[str]:
    """Returns the directives that assign node `number` its address."""
    return ["--cluster-announce-ip", address(number), "--bind-source-addr", address(number)]


def cut(number: int, is_cut: bool = True) -> None:
    """Drops all traffic between this node and the others, or restores it if `is_cut` is false."""
    ways = [(address(number), NODES), (NODES, address(number))]
    run_ip("".join(f"rule {'add' if is_cut else 'del'} pref 10 from {one} to {other} blackhole\n" for one, other in ways))


def set_firewall(rules: list[str]) -> None:
    """Replaces the nftables rules for packets between nodes. They apply on input, so a sender gets no local error."""
    assert os.environ.get(INSIDE) == str(os.getpid()), "only in the script's own namespace"
    lines = ["flush ruleset", "add table ip faults", "add chain ip faults input { type filter hook input priority 0; }"]
    # The resets that a rule generates have to reach the sender.
    lines += ["add rule ip faults input tcp flags rst accept"] * any("reset" in rule for rule in rules)
    lines += [f"add rule ip faults input ip saddr {NODES} ip daddr {NODES} ip protocol tcp {rule}" for rule in rules]
    subprocess.run(["nft", "-f", "-"], input="\n".join([*lines, ""]), text=True, check=True)


def address(number: int) -> str:
    return f"127.0.1.{number + 1}"


def run_ip(commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)

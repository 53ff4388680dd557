"""Plays the container runtime: a pod is a set of Linux namespaces, and a container is a process in a root folder of its own."""

import itertools
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from signal import SIGCONT, SIGKILL

from system import HOME, NODE_IP, Json, sh

IMAGES = HOME / "images"
#: Every pod sees this folder at /storage. It plays the object storage.
STORAGE = HOME / "storage"
numbers = itertools.count(2)


def build_images(queue: Path, released: Path | None) -> None:
    """Prepare the programs of each image. The Containerfile's base image has only Debian's required packages."""
    STORAGE.mkdir()
    STORAGE.chmod(0o777)
    programs = {"current": queue, "0.7.0": released and released / "queue", "tools": shutil.which("rclone")}
    for image, program in programs.items():
        if program:
            sh(f"install -D {shlex.quote(str(program))} {IMAGES}/{image}/{'rclone' if image == 'tools' else 'queue'}")
    sh(f"""mkdir {IMAGES}/base
        dpkg-query --show --showformat '${{Priority}} ${{Package}}\\n' | sed -n 's/^required //p' |
          xargs dpkg-query --listfiles | grep -E '^(/usr)?/bin/' | sort --unique |
          xargs cp --archive --force --target-directory {IMAGES}/base""")


def expand(text: str, variables: dict[str, str]) -> str:
    """Replace `$(NAME)` and `$$`, as Kubernetes does in commands and variables."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda it: "$" if it[0] == "$$" else variables.get(it[1], it[0]), text)


class Sandbox:
    """The namespaces, the address and the mounts of a pod."""

    def __init__(self, pod: Json, folder: Path, volumes: dict[str, Path]) -> None:
        number = next(numbers)
        self.pod, self.folder, self.link = pod, folder, f"pod{number}"
        self.ip = f"10.77.{number // 250 + 1}.{number % 250 + 1}"
        spec = pod["spec"]
        self.user, self.group = spec["securityContext"]["runAsUser"], spec["securityContext"]["fsGroup"]
        script = [f"hostname {pod['metadata']['name']}"]
        script += [f"chgrp -R {self.group} {it}; chmod -R g+rX {it}; chmod g+ws {it}" for it in volumes.values()]
        script += [self.mounts(it, volumes) for it in spec.get("initContainers", []) + spec["containers"]]
        isolate = ["unshare", "--net", "--mount", "--uts", "--pid", "--fork", "--kill-child"]
        self.holder = subprocess.Popen(
            [*isolate, "sh", "-ec", "\n".join([*script, "echo; exec sleep infinity"])], stdout=subprocess.PIPE
        )
        assert self.holder.stdout and self.holder.stdout.readline(), f"can't create {folder}"
        sh(f"""ip link add {self.link} up type veth peer name eth0 netns {self.holder.pid}
            ip address add {NODE_IP} peer {self.ip} dev {self.link}
            nsenter --target {self.holder.pid} --net sh -ec 'ip link set lo up; ip link set eth0 up
              ip address add {self.ip} peer {NODE_IP} dev eth0; ip route add default via {NODE_IP}'""")

    def mounts(self, container: Json, volumes: dict[str, Path]) -> str:
        """Return the script that prepares a container's root folder."""
        root, metadata = self.folder / container["name"], self.pod["metadata"]
        name, _, tag = container["image"].rpartition("/")[2].partition(":")
        image = "tools" if name != "quorate" else tag if tag == "0.7.0" else "current"
        binds = [("/usr", "/usr", "ro"), (IMAGES / image, "/usr/local/bin", "ro"), (STORAGE, "/storage", "rw")]
        binds += [(IMAGES / "base", "/usr/bin", "ro")] * (image != "tools")
        for mount in container.get("volumeMounts", []):
            binds.append((volumes[mount["name"]], mount["mountPath"], "ro" if mount.get("readOnly") else "rw"))
        domain = f"{metadata['namespace']}.svc.cluster.local"
        full_name = f"{metadata['name']}.{self.pod['spec']['subdomain']}.{domain}" if "subdomain" in self.pod["spec"] else ""
        (root / "etc").mkdir(parents=True)
        (root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.ip} {full_name} {metadata['name']}\n")
        (root / "etc/resolv.conf").write_text(
            f"nameserver {NODE_IP}\nsearch {domain} svc.cluster.local cluster.local\noptions ndots:5\n"
        )
        script = [
            f"mount --bind {root} {root}; cd {root}; mkdir proc dev; mkdir -m 1777 tmp; ln -s usr/bin usr/lib usr/lib64 ."
        ]
        script += ["mount -t proc proc proc; mount --rbind /dev dev"]
        script += [f"mkdir -p .{target}; mount --bind -o {mode} {source} .{target}" for source, target, mode in binds]
        script += [f"mount -o remount,bind,ro {root}"] * container["securityContext"].get("readOnlyRootFilesystem", False)
        return "\n".join(script)

    def variables(self, container: Json, secrets: dict[str, dict[str, str]]) -> dict[str, str]:
        """Return a container's environment, including that of the Containerfile."""
        variables = {"PATH": "/usr/local/bin:/usr/bin", "HOME": "/var/lib/quorate", "QUEUE_DATA_DIR": "/var/lib/quorate/node"}
        fields = {f"metadata.{it}": self.pod["metadata"][it] for it in ("name", "namespace")} | {"status.podIP": self.ip}
        for source in container.get("envFrom", []):
            variables |= secrets[source["secretRef"]["name"]]
        for it in container.get("env", []):
            field = it.get("valueFrom", {}).get("fieldRef")
            variables[it["name"]] = fields[field["fieldPath"]] if field else expand(it["value"], variables)
        return variables

    def enter(self, container: Json, variables: dict[str, str]) -> list[str]:
        """Return the words that run a command in a container."""
        files = {"net": "net", "mount": "mnt", "uts": "uts", "pid": "pid_for_children"}
        namespaces = [f"--{flag}=/proc/{self.holder.pid}/ns/{file}" for flag, file in files.items()]
        root = ["chroot", f"--userspec={self.user}:{self.group}", str(self.folder / container["name"])]
        return ["nsenter", *namespaces, *root, "/usr/bin/env", "-i", *(f"{name}={it}" for name, it in variables.items())]

    def close(self) -> None:
        """Release the address, and kill the remaining processes."""
        sh(f"ip link delete {self.link}")
        self.holder.kill()
        self.holder.wait()


def signal_container(process: subprocess.Popen[bytes], signal: int) -> None:
    """Send a signal to a container's main process, which is the child of `nsenter`."""
    for child in subprocess.run(["pgrep", "--parent", str(process.pid)], capture_output=True).stdout.split():
        os.kill(int(child), signal)
    # `nsenter` stops when its child does.
    if signal in (SIGCONT, SIGKILL):
        process.send_signal(SIGCONT)

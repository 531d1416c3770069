package requirements

import "strings"

// The files that the checks read. Script must list each of them.
const (
	releasePath     = "proc/sys/kernel/osrelease"
	namespacesPath  = "proc/sys/user/max_user_namespaces"
	userMapPath     = "proc/self/uid_map"
	mountsPath      = "proc/self/mounts"
	commandLinePath = "proc/cmdline"
	controllersPath = "sys/fs/cgroup/cgroup.controllers"
	containerPath   = "run/systemd/container"
	raspberryPiPath = "boot/firmware/cmdline.txt"
	fusePath        = "dev/fuse"
	loopPath        = "dev/loop-control"
)

// Script returns a shell script that prints the files that the checks read, with "PATH:" before each line. It changes nothing.
func Script() string {
	paths := []string{
		releasePath, namespacesPath, userMapPath, mountsPath, commandLinePath, controllersPath, containerPath, raspberryPiPath,
		fusePath, loopPath,
	}
	var names []string
	for _, m := range modules {
		paths = append(paths, "sys/module/"+m.name)
		names = append(names, m.name)
	}

	// The lists of modules are large. Their first line shows that they exist.
	return `cd /
for path in ` + strings.Join(paths, " ") + `; do
	if [ -e $path ]; then echo $path:; fi
	if [ -f $path ]; then grep -H '' $path || true; fi
done
for path in "lib/modules/$(uname -r)/modules.builtin" "lib/modules/$(uname -r)/modules.dep"; do
	grep -sH -m 1 '' "$path" && grep -HoE '/(` + strings.Join(names, "|") + `)[.]ko' "$path" || true
done
`
}

// Sample returns the host that has printed the output of Script.
func Sample(output string) Host {
	return func(path string) (string, bool) {
		var lines []string
		for line := range strings.Lines(output) {
			if text, found := strings.CutPrefix(line, path+":"); found {
				lines = append(lines, text)
			}
		}
		return strings.TrimSpace(strings.Join(lines, "")), len(lines) > 0
	}
}

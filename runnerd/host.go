package runnerd

import (
	"fmt"
	"os"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/policyfile"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/shim"
)

// helloMessage describes this host to meshd.
func (s *Supervisor) helloMessage() *runnerpb.Hello {
	cpu, memory := s.policy.CPUCapacity(uint32(runtime.NumCPU())*1000), s.total.MemoryMiB

	// meshd reads an InstancesMax of 0 as unlimited, so a policy that allows no instances forbids every runtime instead.
	forbids := s.forbids()
	return &runnerpb.Hello{
		Protocol: protocolVersion, Helper: "runnerd", Software: s.options.Software,
		RunsProcess:   forbids&runnerpb.ForbidsProcess == 0,
		RunsWasm:      forbids&runnerpb.ForbidsWasm == 0 && !backend.IsRestrictedRoot(),
		RunsOci:       s.containerImages() != nil && forbids&runnerpb.ForbidsOCI == 0,
		CpuMillicores: cpu, MemoryMib: memory,
		DiskMib: diskMiB(s.options.Directory), InstancesMax: uint32(s.policy.Instances),
		LimitsEnforced: s.options.Groups.Enforced(), Degradations: s.degradations(), Forbids: forbids,
		HostDirectories: s.policy.Containers.BindNames(),
		Devices:         s.resources.devices.names, Addresses: s.resources.addresses.names,
		ClusterPorts: s.publisher.applied.IsEnabled,
	}
}

// forbids returns the runtime classes that host policy disables: all of them if it allows no instances.
func (s *Supervisor) forbids() (bits uint32) {
	if s.policy.Instances == 0 {
		return runnerpb.ForbidsOCI | runnerpb.ForbidsWasm | runnerpb.ForbidsProcess
	}
	if s.policy.Containers.Denied {
		bits |= runnerpb.ForbidsOCI
	}
	if s.policy.Wasm == nil {
		bits |= runnerpb.ForbidsWasm
	}
	if len(s.policy.Processes) == 0 {
		bits |= runnerpb.ForbidsProcess
	}

	return bits
}

// degradations lists the shortcomings of this host for status. An entry with AlarmPrefix or WarningPrefix becomes an
// alarm, whose remedy follows HintMark.
func (s *Supervisor) degradations() []string {
	var list []string
	if missing := s.options.Groups.Missing(); len(missing) > 0 {
		list = append(list, fmt.Sprintf("cgroup controllers %s are not available here: those limits are not enforced",
			strings.Join(missing, ", ")))
	}

	list = append(list, s.options.Groups.Weaker()...)
	if s.totalErr != nil {
		list = append(list, shorten("the limits of all instances together are not enforced: "+s.totalErr.Error()))
	}
	if s.cleaner.blocked {
		list = append(list, "disk space is short, but no image is removed: "+errNoAnswer.Error())
	}
	if s.cleaner.diskFull {
		list = append(list, runnerpb.AlarmPrefix+shorten("the disk of "+s.options.Directory+" is nearly out of space or inodes")+
			runnerpb.HintMark+"free some space; unused images are removed automatically")
	}

	if err := s.policyFile.Err(); err != nil {
		list = append(list, runnerpb.AlarmPrefix+shorten(err.Error())+runnerpb.HintMark+policyfile.Hint)
	} else if s.policyFile.Default() {
		list = append(list, shorten("no policy file at "+s.options.PolicyFile+": the defaults apply"))
	}

	if _, err := os.Stat(shim.JournalSocket); err != nil && s.policy.Journal {
		list = append(list, runnerpb.WarningPrefix+"log_journal has no effect, because journald is not running"+
			runnerpb.HintMark+"start systemd-journald, or remove that line from runnerd.policy")
	}
	if backend.IsRestrictedRoot() {
		list = append(list, "runnerd lacks CAP_SYS_ADMIN: it runs processes, but no containers or modules")
	}
	if !backend.CanSwitchUser() {
		list = append(list, fmt.Sprintf("runnerd runs without root: every process runs as uid %d, and modules are "+
			"not isolated in namespaces", os.Geteuid()))
	}
	if alarm := s.unwritten.alarm(s.options.Directory); alarm != "" {
		list = append(list, alarm)
	}

	list = append(list, s.network.alarms...)
	list = append(list, s.publisher.alarms()...)
	return append(list, s.alarms...)
}

func diskMiB(directory string) uint32 {
	var stat unix.Statfs_t
	if err := unix.Statfs(directory, &stat); err != nil {
		return 0
	}
	return uint32(min(1<<32-1, stat.Bavail*uint64(stat.Bsize)>>20))
}

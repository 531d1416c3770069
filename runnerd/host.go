package runnerd

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"colloid.net/internal/policyfile"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/housekeeping"
	"colloid.net/runnerd/shim"
)

// helloMessage describes this host to meshd.
func (s *Supervisor) helloMessage() *runnerpb.Hello {
	cpu, memory := s.policy.CPUCapacity(uint32(runtime.NumCPU())*1000), s.total.MemoryMiB

	// meshd reads an InstancesMax of 0 as unlimited, so a policy that allows no instances forbids every runtime instead.
	forbids := s.forbids()
	return &runnerpb.Hello{
		Protocol: protocolVersion, Helper: "runnerd", Software: s.options.Software, TakesEdits: true,
		RunsProcess:   forbids&runnerpb.ForbidsProcess == 0,
		RunsWasm:      forbids&runnerpb.ForbidsWasm == 0 && !backend.IsRestrictedRoot(),
		RunsOci:       s.containerImages() != nil && forbids&runnerpb.ForbidsOCI == 0,
		CpuMillicores: cpu, MemoryMib: memory,
		DiskMib: diskMiB(s.options.Directory), InstancesMax: uint32(s.policy.Instances),
		LimitsEnforced: s.options.Groups.Enforced(), Degradations: s.degradations(), Forbids: forbids,
		Shares: s.resources.shares.names, Devices: s.resources.devices.names, Addresses: s.resources.addresses.names,
		ClusterPorts: s.publisher.applied.IsEnabled, Alarms: alarmMessages(s.hostAlarms()),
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

// degradations lists the shortcomings of this host that are no alarms.
func (s *Supervisor) degradations() []string {
	var list []string
	if missing := s.options.Groups.Missing(); len(missing) > 0 {
		list = append(list, fmt.Sprintf("cgroup controllers %s are not available here: those limits are not enforced",
			strings.Join(missing, ", ")))
	}

	list = append(list, s.options.Groups.Weaker()...)
	if s.totalErr != nil {
		list = append(list, backend.Shorten("the limits of all instances together are not enforced: "+s.totalErr.Error()))
	}
	if s.cleaner.IsBlocked() {
		list = append(list, "disk space is short, but no image is removed: "+housekeeping.ErrNoAnswer.Error())
	}
	if s.policyFile.Err() == nil && s.policyFile.Default() {
		list = append(list, backend.Shorten("no policy file at "+s.options.PolicyFile+": the defaults apply"))
	}

	if backend.IsRestrictedRoot() {
		list = append(list, "runnerd lacks CAP_SYS_ADMIN: it runs processes, but no containers or modules")
	}
	if !backend.CanSwitchUser() {
		list = append(list, fmt.Sprintf("runnerd runs without root: every process runs as uid %d, and modules are "+
			"not isolated in namespaces", os.Geteuid()))
	}
	return list
}

// hostAlarms returns the problems of this host.
func (s *Supervisor) hostAlarms() []api.Alarm {
	var alarms []api.Alarm
	if s.cleaner.IsDiskFull() {
		hint := "Free some space on that disk, or enlarge the disk. `du -xh --max-depth=3 / | sort -h` on the host shows the largest directories. " +
			"If `df -i` shows no free inodes, add `--inodes` to that `du`."
		if len(s.fileAlarms) > 0 {
			hint = s.fileAlarms[0].Hint
		}
		alarms = append(alarms, api.AlarmDiskFull.Critical("the disk of "+s.options.Directory+" is nearly out of space or inodes", hint))
	}
	if err := s.policyFile.Err(); err != nil {
		alarms = append(alarms, api.AlarmPolicyInvalid.Critical(err.Error(), policyfile.Hint).ForItem("runnerd"))
	}
	if _, err := os.Stat(shim.JournalSocket); err != nil && s.policy.Journal {
		alarms = append(alarms, api.AlarmPolicyIneffective.Warning("log_journal has no effect, because journald is not running",
			"Start systemd-journald on that host, or remove the setting with `colloid cluster policy rm runnerd`.").ForItem("runnerd"))
	}

	alarms = slices.Concat(alarms, s.drift.alarms, s.outdatedAlarms())
	return slices.Concat(alarms, s.trouble, s.resources.alarms, s.recorder.memory.alarms, s.network.alarms, s.publisher.alarms(), s.alarms)
}

func alarmMessages(alarms []api.Alarm) (messages []*runnerpb.Alarm) {
	for _, a := range alarms {
		messages = append(messages, &runnerpb.Alarm{
			Code: string(a.Code), Critical: a.Severity == api.Critical, Text: backend.Shorten(a.Text), Hint: a.Hint,
			Workload: a.Workload, Item: a.Item,
		})
	}
	return messages
}

// sameAlarms reports whether meshd would learn nothing new from the second list.
func sameAlarms(a, b []api.Alarm) bool {
	return slices.EqualFunc(a, b, func(x, y api.Alarm) bool { return x.Code == y.Code && x.Text == y.Text && x.Hint == y.Hint })
}

func diskMiB(directory string) uint32 {
	var stat unix.Statfs_t
	if err := unix.Statfs(directory, &stat); err != nil {
		return 0
	}
	return uint32(min(1<<32-1, stat.Bavail*uint64(stat.Bsize)>>20))
}

package access

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strconv"
	"time"

	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/cgroup"
	"colloid.net/runnerd/logs"
	"colloid.net/runnerd/procfs"
)

// usageIntervalMin is the minimum sampling interval.
const usageIntervalMin = time.Second

// AttachUsage streams resource usage until the reader disconnects.
func (s *Server) AttachUsage(from *Session, channel uint64, m *runnerpb.Usage) {
	if s.usages >= usagesMax {
		from.Reply(channel, fmt.Errorf("%d usage streams are already open on this host: close one", usagesMax))
		return
	}

	interval := time.Duration(m.GetIntervalMilliseconds()) * time.Millisecond
	s.attachPipe(from, channel, &s.usages, func(to *pipeSink) error {
		if m.GetHistory() {
			send := func(sample []byte) error { return to.frame(attach.KindUsage, sample) }
			if err := logs.CopySamples(s.process.Directory, send); err != nil {
				return err
			}
		}

		for {
			picture := s.Usage()
			if err := to.frame(attach.KindUsage, picture.Encode()); err != nil {
				return err
			}
			if err := to.flush(); err != nil || interval == 0 { // an interval of 0 asks for one sample
				return err
			}
			if err := to.pause(max(interval, usageIntervalMin)); err != nil {
				return err
			}
		}
	})
}

// measured is a copy of the instance fields needed to sample its usage.
type measured struct {
	usage   attach.InstanceUsage
	process procfs.Process
	group   cgroup.Group
}

// Usage samples all running instances. It must not run on the supervisor goroutine.
func (s *Server) Usage() attach.Usage {
	var list []measured
	s.host.Do(func() {
		for _, i := range s.host.Running() {
			list = append(list, measured{process: i.Process, group: i.Group, usage: attach.InstanceUsage{
				Key: i.Key, Slot: i.ID.Slot, Digest: fmt.Sprintf("%016x", i.ID.Digest), PID: i.Process.PID,
				Restarts: i.Restarts,
			}})
		}
	})

	slices.SortFunc(list, func(a, b measured) int { return bytes.Compare([]byte(a.order()), []byte(b.order())) })
	picture := attach.Usage{UnixMilliseconds: time.Now().UnixMilli(), Instances: []attach.InstanceUsage{}}
	if len(list) > attach.InstancesMax {
		picture.Omitted = len(list) - attach.InstancesMax
		list = list[:attach.InstancesMax]
	}

	for i := range list {
		list[i].sample()
		picture.Instances = append(picture.Instances, list[i].usage)
	}

	return picture
}

func (m *measured) order() string { return m.usage.Key + string(rune(m.usage.Slot)) + m.usage.Digest }

// sample reads the cgroup's counters, or else those of the processes.
func (m *measured) sample() {
	cpuTime, memory, ok := m.group.Usage()
	if !ok {
		cpuTime, memory, ok = procfs.Tree{Session: m.process.PID, Root: m.process}.Usage()
	}
	if ok {
		m.usage.CPUMicroseconds, m.usage.MemoryBytes = &cpuTime, &memory
	}
	if received, sent, ok := networkOf(m.process.PID); ok {
		m.usage.ReceivedBytes, m.usage.SentBytes = &received, &sent
	}
}

// networkOf returns the byte counters of a process's network namespace, unless it is the host's.
func networkOf(pid int) (received, sent uint64, ok bool) {
	own, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return 0, 0, false
	}

	process := "/proc/" + strconv.Itoa(pid)
	if its, err := os.Readlink(process + "/ns/net"); err != nil || its == own {
		return 0, 0, false
	}

	text, err := os.ReadFile(process + "/net/dev")
	if err != nil {
		return 0, 0, false
	}

	received, sent = parseTraffic(text)
	return received, sent, true
}

// parseTraffic adds up the bytes of all interfaces but the loopback.
func parseTraffic(text []byte) (received, sent uint64) {
	for line := range bytes.Lines(text) {
		name, rest, found := bytes.Cut(line, []byte(":"))
		fields := bytes.Fields(rest)
		if !found || len(fields) < 9 || string(bytes.TrimSpace(name)) == "lo" {
			continue
		}

		// In /proc/net/dev, eight receive counters precede the transmit counters. Each group begins with the bytes.
		in, _ := strconv.ParseUint(string(fields[0]), 10, 64)
		out, _ := strconv.ParseUint(string(fields[8]), 10, 64)
		received, sent = received+in, sent+out
	}

	return received, sent
}

package access

import (
	"fmt"
	"maps"
	"slices"

	"colloid.net/ipc/attach"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/logs"
)

// attachPreviousLogs serves the logs of a workload's removed instances. A digest other than 0 selects one revision.
func (s *Server) attachPreviousLogs(from *Session, channel, digest uint64, m *runnerpb.Logs) {
	directories, err := logs.Previous(s.process.Directory, m.PreviousOf, digest)
	if err != nil {
		from.Reply(channel, err)
		return
	}

	wantsOnlyLast := !m.History || digest != 0
	if wantsOnlyLast && len(directories) > 1 {
		directories = directories[len(directories)-1:]
	}

	if !m.WholeContainer {
		s.attachLogs(from, channel, slices.Collect(slices.Chunk(directories, 1)), m)
		return
	}
	s.attachLogs(from, channel, slices.Collect(maps.Values(logs.LastContainers(directories))), m)
}

// attachInstanceLog serves the log of an instance that exists.
func (s *Server) attachInstanceLog(from *Session, channel uint64, i Instance, m *runnerpb.Logs) {
	var earlier []string
	if c := logs.ContainerOf(i.Spec, i.ID.Slot); c != "" && m.WholeContainer {
		retained, _ := logs.Previous(s.process.Directory, i.Key, 0) // an instance's key is valid
		earlier = logs.LastContainers(retained)[c]
	}

	s.attachLogs(from, channel, [][]string{append(earlier, i.Directory)}, m)
}

// attachLogs serves some logs, one after the other. Each consists of the directories of instances, oldest first. Without any, it
// answers with attach.KindNotFound.
func (s *Server) attachLogs(from *Session, channel uint64, all [][]string, m *runnerpb.Logs) {
	if s.logs >= logsMax {
		from.Reply(channel, fmt.Errorf("%d logs are already being read on this host: close one", logsMax))
		return
	}

	options := logs.Options{
		TailLines: m.TailLines, SinceUnixMilliseconds: int64(min(m.SinceUnixMilliseconds, logs.Never)), Follow: m.Follow,
	}
	s.attachPipe(from, channel, &s.logs, func(to *pipeSink) error {
		if len(all) == 0 {
			return to.frame(attach.KindNotFound, []byte("this host has no such log: see `colloid ps`"))
		}

		for _, directories := range all {
			last := len(directories) - 1
			options.Earlier = directories[:last]
			if err := logs.Copy(to.context, directories[last], options, to); err != nil {
				return err
			}
		}
		return nil
	})
}

package access

import (
	"fmt"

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

	s.attachLogs(from, channel, directories, m)
}

// attachLogs serves the logs in the directories of instances, one after the other. Without any, it answers with
// attach.KindNotFound.
func (s *Server) attachLogs(from *Session, channel uint64, directories []string, m *runnerpb.Logs) {
	if s.logs >= logsMax {
		from.Reply(channel, fmt.Errorf("%d logs are already being read on this host: close one", logsMax))
		return
	}

	options := logs.Options{
		TailLines: m.TailLines, SinceUnixMilliseconds: int64(min(m.SinceUnixMilliseconds, logs.Never)), Follow: m.Follow,
	}
	s.attachPipe(from, channel, &s.logs, func(to *pipeSink) error {
		if len(directories) == 0 {
			return to.frame(attach.KindNotFound, []byte("this host has no such log: see `colloid ps`"))
		}

		for _, directory := range directories {
			if err := logs.Copy(to.context, directory, options, to); err != nil {
				return err
			}
		}
		return nil
	})
}

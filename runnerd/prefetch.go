package runnerd

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"unicode"

	"colloid.net/internal/workload"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/prefetch"
)

// prefetchHost implements prefetch.Host.
type prefetchHost struct{ s *Supervisor }

func (h prefetchHost) Post(call func()) { h.s.post(call) }

func (h prefetchHost) Busy() bool { return len(h.s.launch) > 0 }

func (h prefetchHost) Instances() []InstanceID { return slices.Collect(maps.Keys(h.s.instances)) }

func (h prefetchHost) Check(spec *workload.Spec) error {
	_, err := h.s.check(spec)
	return err
}

// LaunchResult answers a prefetch for an instance that exists. It returns nil once the instance has been launched, even
// if it has exited since.
func (h prefetchHost) LaunchResult(id InstanceID) error {
	switch i := h.s.instances[id]; {
	case i == nil:
		return errors.New("the instance was stopped")
	case i.phase == phaseDenied:
		return prefetch.ErrDenied
	case i.phase == phaseLaunching:
		return prefetch.ErrLaunching
	case i.phase == phaseWaiting && i.awaitsEnvironment():
		return prefetch.ErrLaunching
	case i.phase == phaseStopping:
		return errors.New("the instance is being stopped")
	case i.phase == phaseWaiting && i.launchError != "":
		return errors.New(i.launchError)
	}

	return nil
}

func (s *session) sendPrepared(id InstanceID, err error) bool {
	answer := &runnerpb.Prepared{Id: id.Message()}
	if err != nil {
		answer.Error = oneLine(err.Error())
	}
	return s.Send(&runnerpb.Event{Body: &runnerpb.Event_Prepared{Prepared: answer}})
}

// oneLine sanitizes an untrusted error message to a single line.
func oneLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, backend.Shorten(text))
}

package runnerd

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"colloid.net/internal/webcheck"
	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/procfs"
)

// checkPorts requests / from some ports of a container, and sends meshd the answers. It ignores a command that it cannot serve,
// because meshd repeats that. The requests go only to the container's own address, so meshd cannot aim them elsewhere.
func (s *Supervisor) checkPorts(from *session, m *runnerpb.CheckPorts) error {
	id, err := instanceID(m.Id)
	if err != nil {
		return err
	}
	if len(m.Ports) > runnerpb.CheckedPortsMax {
		return fmt.Errorf("a check of %d ports, expected at most %d", len(m.Ports), runnerpb.CheckedPortsMax)
	}

	i := s.instances[id]
	if i == nil || i.phase != phaseRunning || !i.ownAddress.IsValid() {
		return nil
	}

	// One check at a time bounds the connections.
	if i.cancelPortCheck != nil {
		i.cancelPortCheck()
	}
	ctx, cancel := context.WithCancel(context.Background())
	i.cancelPortCheck = cancel

	epoch, pid, address := i.epoch, i.process.PID, i.ownAddress
	go func() {
		defer cancel()

		answers := &runnerpb.PortAnswers{Id: m.Id, Serial: m.Serial, Answers: askPorts(ctx, pid, address, m.Ports)}
		if ctx.Err() == nil {
			s.report(id, epoch, func(*instance) { s.sendAnswers(from, answers) })
		}
	}()
	return nil
}

func (s *Supervisor) sendAnswers(to *session, answers *runnerpb.PortAnswers) {
	if s.session == to {
		to.Send(&runnerpb.Event{Body: &runnerpb.Event_PortAnswers{PortAnswers: answers}}) // if the ring is full, meshd asks again
	}
}

// askPorts asks the ports on which the container of a process listens, all at once. The others count as silent.
func askPorts(ctx context.Context, pid int, address netip.Addr, ports []uint32) (answers []*runnerpb.PortAnswer) {
	listeners, err := procfs.Listeners(pid)

	var requests sync.WaitGroup
	for _, port := range ports {
		answer, target := &runnerpb.PortAnswer{Port: port}, netip.AddrPortFrom(address, uint16(port))
		answers = append(answers, answer)

		// A kernel without sock_diag leaves only connecting.
		if err != nil || slices.ContainsFunc(listeners, func(l procfs.Listener) bool { return l.Accepts(target) }) {
			requests.Go(func() { answer.Status = uint32(webcheck.Get(ctx, webcheck.Request{Address: target}).Status) })
		}
	}

	requests.Wait()
	return answers
}

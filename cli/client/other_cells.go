package client

import (
	"iter"

	"colloid.net/cli/client/ssh"
)

// RemoteHost returns the SSH destination of the cell that this run uses, or "" if it has not connected to one.
func (a *App) RemoteHost() string {
	a.remote.dialMutex.Lock()
	defer a.remote.dialMutex.Unlock()

	if a.remote.current == nil {
		return ""
	}
	return a.remote.current.destination.String()
}

// OtherCells returns sessions on those hosts of the context that answer, except for RemoteHost. The sequence logs in to
// a host when it first gets to it, and can be used again without further logins. The sessions close with the run.
func (a *App) OtherCells() iter.Seq[*Session] {
	sessions := map[ssh.Destination]*Session{} // nil for a host that has failed

	return func(yield func(*Session) bool) {
		target, _ := a.Target()
		if target == nil {
			return
		}

		for _, destination := range target.Cells {
			if destination.String() == a.RemoteHost() {
				continue
			}

			s, wasTried := sessions[destination]
			if !wasTried {
				s = a.dialOther(target, destination)
				sessions[destination] = s
			}
			if s != nil && !yield(s) {
				return
			}
		}
	}
}

// dialOther returns a session on a host of the context, or nil if it does not answer or was revoked.
func (a *App) dialOther(target *Context, destination ssh.Destination) *Session {
	l, self, err := a.connect(destination, destination.Start, target.Cluster)
	if err != nil || a.noteID(target, destination, self.ID) != nil {
		return nil
	}

	s, _ := a.sessionOn(l)
	return s
}

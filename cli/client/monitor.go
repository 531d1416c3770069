package client

import (
	"slices"
	"time"

	"colloid.net/cli/client/ssh"
	"colloid.net/ipc/api"
)

const (
	pingInterval = time.Second
	// pingTimeout lets a viewer reach another host before a failover is over. ssh itself gives up after 25 s.
	pingTimeout = 5 * time.Second
)

// FindLiveAPI is like FindAPI for a command that follows the cluster. If a remote host falls silent, its connections fail within
// seconds, and the next call prefers another host.
func (a *App) FindLiveAPI() (api.Dialer, error) {
	s, err := a.Dial()
	if err != nil {
		return nil, err
	}
	s.Close()

	if s.link != nil && s.link.hasPeers && !s.link.isMonitored.Swap(true) {
		go s.link.monitor()
	}
	return s.Dialer, nil
}

// monitor closes the link once its host leaves a ping unanswered. It returns when the link has closed.
func (l *link) monitor() {
	for range time.Tick(pingInterval) {
		overdue := time.AfterFunc(pingTimeout, func() {
			l.isSilent.Store(true)
			l.relay.Close()
		})

		err := l.relay.Ping()
		overdue.Stop()
		if err != nil {
			return
		}
	}
}

// tryLast moves a cell to the end of its context, so that the next login does not wait for it.
func (a *App) tryLast(target *Context, cell ssh.Destination) {
	if i := slices.Index(target.Cells, cell); i >= 0 {
		a.preferCell(target, target.Cells[(i+1)%len(target.Cells)])
	}
}

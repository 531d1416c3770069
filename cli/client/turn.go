package client

import (
	"context"
	"os"
	"sync"
	"time"

	"colloid.net/cli/exit"
)

// turn is this process's lock on the operator's configuration directory. A command that runs another command in the same process
// shares the lock with it.
var turn struct {
	sync.Mutex
	holders   int
	directory *os.File
}

// TakeTurn waits until no other command of this operator is changing the cluster file, or deciding how to change it. Two such commands
// would each write a revision that lacks the other's. The caller must call release.
func (a *App) TakeTurn(ctx context.Context) (release func(), _ error) {
	turn.Lock()
	defer turn.Unlock()

	if turn.holders == 0 {
		// An operator without that directory has no context, and so no cluster file.
		directory, err := os.Open(a.configDirectory())
		if err != nil {
			return func() {}, nil
		}

		if err := a.awaitTurn(ctx, directory); err != nil {
			directory.Close()
			return nil, exit.Wrap("wait for another command", err)
		}
		turn.directory = directory
	}

	turn.holders++
	return func() {
		turn.Lock()
		defer turn.Unlock()

		turn.holders--
		if turn.holders == 0 {
			turn.directory.Close()
		}
	}, nil
}

func (a *App) awaitTurn(ctx context.Context, directory *os.File) error {
	return Poll(ctx, 50*time.Millisecond, func() (bool, error) {
		isTaken := isLockedByOther(directory)
		if isTaken {
			a.TalkOnce("waiting for another command that changes the cluster file")
		}
		return !isTaken, nil
	})
}

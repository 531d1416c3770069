package api

import (
	"context"
	"encoding/binary"
	"errors"
	"time"
)

// CodeWatch needs read access. It takes a big-endian 64-bit change index and returns the current one, as soon as the
// two differ or after WatchHeartbeat. The index is never 0 and is meaningful on one connection only.
const CodeWatch Code = 0x2e

// CodeAccess needs read access. It returns whether the client also has write access, as a JSON boolean.
const CodeAccess Code = 0x2f

// WatchHeartbeat is the longest wait of a CodeWatch request. It bounds the age of data that changes without advancing
// the index, such as load, counters and alarms.
const WatchHeartbeat = time.Second

const watchRedialInterval = 250 * time.Millisecond

// Watch waits until the change index differs from after, or for WatchHeartbeat, and returns the index. The index
// advances with every change of a replicated key, the membership or a helper connection. Pass 0 to return immediately.
func (c *Client) Watch(after uint64) (uint64, error) {
	reply, err := c.Do(CodeWatch, binary.BigEndian.AppendUint64(nil, after))
	if err != nil {
		return 0, err
	}
	if len(reply) != 8 {
		return 0, errors.New("watch: malformed reply")
	}
	return binary.BigEndian.Uint64(reply), nil
}

// Follower keeps a copy of a cell's state current, across restarts of meshd. It transfers states rather than changes,
// so a slow follower skips intermediate states and meshd queues nothing for it.
type Follower struct {
	Socket string
	// Interval is the minimum delay between calls of Read.
	Interval time.Duration
	// Read fetches the state that the caller needs. It is called after connecting, after changes, and with changed
	// false on each heartbeat. An error closes the connection.
	Read func(client *Client, changed bool) error
	// Lost, if set, is called after each failed connection or attempt to connect.
	Lost func(error)
}

// Run follows the cell until ctx is cancelled. It calls Read and Lost on the caller's goroutine.
func (f Follower) Run(ctx context.Context) {
	for {
		err := f.follow(ctx)
		if ctx.Err() != nil {
			return
		}
		if f.Lost != nil {
			f.Lost(err)
		}
		sleep(ctx, watchRedialInterval)
	}
}

func (f Follower) follow(ctx context.Context) error {
	connection, err := dial(f.Socket)
	if err != nil {
		return err
	}

	client := newClient(connection)
	defer client.Close()
	defer context.AfterFunc(ctx, func() { client.Close() })()

	for index := uint64(0); ; {
		next, err := client.Watch(index)
		if err != nil {
			return err
		}
		if err := f.Read(client, next != index); err != nil {
			return err
		}

		index = next
		sleep(ctx, f.Interval)
	}
}

func sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

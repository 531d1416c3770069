// Package volume defines what volumed and the two kinds of volume expect of each other. Each kind implements [Driver], and
// reaches the process, host policy and other cells through [Host]. The package also has the rules that both kinds follow.
package volume

import (
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/helper"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/filereplica"
)

// Driver runs the volumes of one kind on a host. Handle, Connected and Report are called in Process.Do, and must not wait for
// a disk. The other methods are called by the goroutines of streams.
type Driver interface {
	// Handle applies a command of meshd. It returns an error only if the command is malformed.
	Handle(*helper.Session, *volumepb.Command) error
	// Connected tells the driver of a new meshd, which has received no report yet.
	Connected()
	// Report sends meshd everything that has changed, and reports whether meshd may act on the result. isFirst is set
	// until the new meshd has a complete list of the host's volumes.
	Report(isFirst bool) (isComplete bool)

	// MayHave reports false if the host certainly has no copy of a volume group.
	MayHave(group string) bool
	// Serve answers a request that the daemon has admitted. It may use conn for data and progress, but returns the last reply,
	// which can be nil. It passes hold a function that releases any snapshot that the stream's next requests will read.
	Serve(conn *volumepb.Conn, q *volumepb.Request, hold func(release func())) (*volumepb.Reply, error)
}

// progressInterval is the time between two reports of an operation's progress.
const progressInterval = 200 * time.Millisecond

// Operation executes an operator's request, and sets the fields of the last reply that are particular to it.
type Operation func(ctx context.Context, result *volumepb.Reply) error

// Operate executes an operator's request, reports its progress, and cancels it if the operator disconnects.
func Operate(ctx context.Context, conn *volumepb.Conn, r *filereplica.Replica, perform Operation) (*volumepb.Reply, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	began, base := time.Now().UnixNano(), r.Progress.Load()
	done := make(chan error, 1)
	reply := &volumepb.Reply{}
	go func() { done <- perform(ctx, reply) }()
	for {
		select {
		case <-time.After(progressInterval):
			total := r.Head().Summary().GetBytes()
			if conn.Send(&volumepb.Reply{Progress: r.Progress.Load() - base, Total: total}) != nil {
				cancel()
			}
		case err := <-done:
			proto.Merge(reply, r.History())
			reply.Notes = slices.DeleteFunc(reply.Notes, func(n *volumepb.Note) bool { return n.Time < began })
			reply.Progress = r.Progress.Load() - base
			return reply, err
		}
	}
}

// routine are the operations, besides those of peers, after which a stream stays open and that are not audited.
var routine = []volumepb.Operation{
	volumepb.Operation_OPERATION_FILES, volumepb.Operation_OPERATION_DIFFERENCE, volumepb.Operation_OPERATION_DISK,
}

// IsByOperator reports whether a request is an operator's command, which is audited and ends its stream.
func IsByOperator(q *volumepb.Request) bool {
	if q.Transfer != "" {
		return true
	}
	return q.Operation >= volumepb.Operation_OPERATION_SNAPSHOT && !slices.Contains(routine, q.Operation)
}

// ReadsFiles reports whether a request lists or exports files.
func ReadsFiles(q *volumepb.Request) bool {
	return q.Operation == volumepb.Operation_OPERATION_EXPORT || q.Operation == volumepb.Operation_OPERATION_FILES
}

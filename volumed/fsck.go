package volumed

import (
	"context"
	"io"
	"strings"

	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/holder"
)

// fsck asks the holder to check or repair the file system, and passes on the output of e2fsck.
func (h *history) fsck(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	mount, err := holder.Dial(h.mountDirectory())
	if err != nil {
		return nil, errNotOwner
	}
	defer mount.Close()

	request := holder.Request{Check: true, Stop: q.Operation == volumepb.Operation_OPERATION_REPAIR, NoUndo: q.NoUndo,
		Revert: q.Revert}
	reply := &volumepb.Reply{}
	_, err = operate(h.ctx, conn, h.replica, func(ctx context.Context, _ *volumepb.Reply) error {
		defer context.AfterFunc(ctx, func() { mount.Close() })()
		output, grant, err := mount.Access(request)
		if err != nil {
			return err
		}
		defer output.Close()

		reply.Clean = grant.Clean
		reply.Copy = strings.ToValidUTF8(grant.Copy, "?")
		reply.Data, err = io.ReadAll(io.LimitReader(output, 2*holder.CheckOutputMax))
		return err
	})

	if err != nil || !request.Stop {
		return reply, err
	}

	event := "ran e2fsck to repair the file system"
	if request.Revert != "" {
		event = "reverted the file system to " + request.Revert
	}
	if !request.NoUndo {
		event += ", after copying it to " + reply.Copy
	}

	h.replica.Note("%s", event)
	return reply, nil
}

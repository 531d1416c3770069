package volumed

import (
	"context"
	"io"
	"strings"

	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/holder"
)

// fsck asks the holder to check or repair the file system, and passes on the output of e2fsck.
func (h *history) fsck(conn *volumepb.Conn, q *volumepb.Request) (*volumepb.Reply, error) {
	mount, err := holder.Dial(fence.GroupDirectory(mountdDirectory(h.daemon.process.Directory), h.name))
	if err != nil {
		return nil, errNotOwner
	}
	defer mount.Close()

	request := holder.Request{Check: true, Stop: q.Operation == volumepb.Operation_OPERATION_REPAIR, NoUndo: q.NoUndo}
	reply := &volumepb.Reply{}
	_, err = operate(h.ctx, conn, h.replica, func(ctx context.Context) error {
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

	switch {
	case err != nil || !request.Stop:
	case request.NoUndo:
		h.replica.Note("ran e2fsck to repair the file system")
	default:
		h.replica.Note("ran e2fsck to repair the file system, after copying it to %s", reply.Copy)
	}

	return reply, err
}

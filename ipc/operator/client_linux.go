package operator

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"syscall"

	"colloid.net/ipc/packet"
)

// Do sends a request to runnerd and calls each for every reply except the final, empty one.
func Do(ctx context.Context, path string, request Request, file *os.File, each func(Reply)) error {
	conn, err := packet.Dial(path)
	switch {
	case errors.Is(err, syscall.ENOENT) || errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("%s: %w", path, ErrAbsent)
	case errors.Is(err, os.ErrPermission):
		return fmt.Errorf("%w for %s: run as root or join group colloid-admin", os.ErrPermission, path)
	case err != nil:
		return fmt.Errorf("cannot connect to %s: %w", path, err)
	}

	defer conn.Close()

	peer, err := conn.Credentials()
	if err != nil {
		return err
	}
	if uid := peer.UID; uid != 0 && int(uid) != os.Geteuid() {
		return fmt.Errorf("refusing to use %s: it is served by user %d, not by root or you", path, uid)
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	request.Version = Version

	// Read even if the write fails: runnerd may have sent an error before closing.
	sendErr := conn.Send(request, file)
	for {
		var reply Reply
		surplus, err := conn.Receive(&reply)
		if surplus != nil {
			surplus.Close()
		}

		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case err != nil && sendErr != nil:
			return fmt.Errorf("send request to runnerd: %w", sendErr)
		case errors.Is(err, io.EOF):
			return errors.New("runnerd closed the connection before it answered: see its log")
		case err != nil:
			return fmt.Errorf("read reply from runnerd: %w", err)
		case reply.Error != "":
			return &RefusedError{reply.Error, reply.Usage, reply.Cause}
		case reply.Done:
			return nil
		}

		each(reply)
	}
}

package apiserver

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"time"

	"colloid.net/internal/idle"
)

// A socket whose file is deleted keeps listening but is unreachable, so the server polls the file and recreates it when
// necessary.

// watchInterval is the longest time that a daemon stays unreachable because its socket was deleted.
const watchInterval = 2 * time.Second

// place identifies a file by device and inode.
type place struct{ device, inode uint64 }

func placeOf(path string) place {
	info, err := os.Lstat(path)
	if err != nil {
		return place{}
	}

	stat, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return place{}
	}

	return place{uint64(stat.Dev), stat.Ino}
}

// listenAt creates the socket under a random name, sets its owner and mode, and renames it into place. This prevents
// early connections and substitution races.
func listenAt(options *Options) (*net.UnixListener, place, error) {
	var random [6]byte
	_, _ = rand.Read(random[:]) // never fails
	temporary := options.Path + "." + hex.EncodeToString(random[:])
	if len(temporary) > socketPathMax {
		temporary = options.Path // a temporary name would be too long; the directory is private anyway
	}

	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: temporary, Net: "unix"})
	if err != nil {
		return nil, place{}, fmt.Errorf("control: %w", err)
	}

	listener.SetUnlinkOnClose(false) // Close removes the file only if it is still ours

	// Until this point the umask has blocked other users, because connecting needs write permission.
	options.giveToGroup(temporary)
	err = os.Chmod(temporary, 0o660)
	mine := placeOf(temporary)
	if err == nil && temporary != options.Path {
		err = os.Rename(temporary, options.Path)
	}

	if err != nil {
		listener.Close()
		os.Remove(temporary)
		return nil, place{}, fmt.Errorf("control: %w", err)
	}

	return listener, mine, nil
}

// socketPathMax is the maximum length of a Unix socket path, excluding the NUL.
const socketPathMax = 107

// watch recreates the socket whenever its file is deleted or replaced.
func (s *Server) watch() {
	said := ""
	for {
		select {
		case <-s.context.Done():
			return
		case <-idle.Next(s.options.watchInterval):
		}

		s.mutex.Lock()
		mine := s.place
		s.mutex.Unlock()
		if placeOf(s.options.Path) == mine {
			continue
		}

		err := s.listenAgain()
		switch {
		case err == nil:
			said = ""
			s.options.OnFault("the command socket "+s.options.Path+" was deleted or replaced while meshd was running and has been recreated",
				"Find the program that removed the socket. This alarm clears after an hour.", true)
		case said != err.Error():
			said = err.Error()
			s.options.OnFault("the command socket is gone: "+said,
				"Fix that cause on the host. Colloid tries to create the socket again every few seconds.", false)
		}
	}
}

func (s *Server) listenAgain() error {
	listener, mine, err := bind(&s.options)
	if err != nil {
		return err
	}

	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.closed {
		os.Remove(s.options.Path)
		return listener.Close()
	}

	old := s.listener
	s.listener, s.place = listener, mine
	return old.Close() // Serve continues with the new listener
}

// accept waits for a client on the current listener.
func (s *Server) accept() (*net.UnixConn, error) {
	for {
		s.mutex.Lock()
		listener := s.listener
		s.mutex.Unlock()
		connection, err := listener.AcceptUnix()
		if !errors.Is(err, net.ErrClosed) {
			return connection, err
		}

		s.mutex.Lock()
		replaced := s.listener != listener
		s.mutex.Unlock()
		if !replaced {
			return nil, err
		}
	}
}

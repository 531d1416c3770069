package instances

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"strings"

	"colloid.net/cli/client"
	"colloid.net/cli/client/relay"
	"colloid.net/cli/exit"
	"colloid.net/ipc/api"
	"colloid.net/ipc/attach"
	"github.com/spf13/cobra"
)

// Restart makes a replica's cell restart it, and returns the replica as it was before.
func Restart(ctx context.Context, a *client.App, name string) (*client.Replica, error) {
	return runBuiltIn(ctx, a, name, &attach.Request{Arguments: []string{attach.CommandRestart}}, nil)
}

// runBuiltIn runs a command that runnerd implements, with connection as its input and output. It forwards no signals.
func runBuiltIn(ctx context.Context, a *client.App, name string, request *attach.Request, connection io.ReadWriter,
) (replica *client.Replica, err error) {
	err = a.With(func(s *client.Session) error {
		streams, stream, target, err := openInside(a, s, api.StreamExec, name, request)
		if err != nil {
			return err
		}
		defer streams.Close()

		s.Close()
		replica = target
		said := &remarks{}
		own := &client.App{Input: connection, Output: io.Discard, Errors: said}

		x := &execution{app: own, stream: stream, frames: attach.NewWriter(stream), name: target.Name(), request: request}
		if connection != nil {
			x.output = connection
		}

		err = x.exchange(ctx)
		if len(said.text) > 0 {
			return exit.Errorf(exit.Failed, "%s: %s", target.Name(), said)
		}

		return err
	})

	return replica, err
}

// PortForwardCommand returns `colloid port-forward`.
func PortForwardCommand(a *client.App) *cobra.Command {
	return &cobra.Command{
		Use:               "port-forward WORKLOAD[/INDEX] [LOCAL:]PORT...",
		ValidArgsFunction: a.CompleteFirst(client.WorkloadAndReplicaNames),
		Short:             "Forward local TCP ports to a replica",
		Long: `Listens on 127.0.0.1 until interrupted, and forwards each connection to a port on the replica's loopback address. The
port need not be published. LOCAL defaults to PORT, and 0 picks a free one. Every user of this machine can connect.

Host policy must allow access, as for "colloid exec". A host serves at most 64 such connections and commands at a time.`,
		Example:     "  colloid port-forward shop-db 5432\n  colloid port-forward web/1 8080:80",
		Args:        cobra.MinimumNArgs(2),
		Annotations: client.Properties{Streams: true}.Annotations(),
		RunE: func(command *cobra.Command, arguments []string) error {
			return forwardPorts(command.Context(), a, arguments[0], arguments[1:])
		},
	}
}

// parsePorts parses [LOCAL:]PORT.
func parsePorts(text string) (local, remote uint16, err error) {
	localText, remoteText, found := strings.Cut(text, ":")
	if !found {
		remoteText = text
	}

	localNumber, localErr := strconv.ParseUint(localText, 10, 16)
	remoteNumber, remoteErr := strconv.ParseUint(remoteText, 10, 16)
	if localErr != nil || remoteErr != nil || remoteNumber == 0 {
		return 0, 0, exit.Errorf(exit.Usage, "invalid port %.40q: expected PORT or LOCAL:PORT", text)
	}

	return uint16(localNumber), uint16(remoteNumber), nil
}

func forwardPorts(ctx context.Context, a *client.App, name string, ports []string) error {
	// A wrong name or a missing key should fail now, and not at the first connection.
	err := a.With(func(s *client.Session) error {
		_, _, err := client.FindReplica(a, s, name)
		return err
	})
	if err == nil {
		_, err = client.OperatorKey(a)
	}
	if err != nil {
		return err
	}

	failed := make(chan error, len(ports))
	for _, text := range ports {
		local, remote, err := parsePorts(text)
		if err != nil {
			return err
		}

		listener, err := relay.ListenLoopback(fmt.Sprint("127.0.0.1:", local))
		if err != nil {
			return exit.Errorf(exit.Failed, "%w\n  Choose another local port, as in 0:%d.", err, remote)
		}
		defer listener.Close()

		a.Data("%s -> %s:%d", listener.Addr(), name, remote)
		go func() {
			for {
				connection, err := listener.Accept()
				if err != nil {
					failed <- exit.Errorf(exit.Failed, "%w", err)
					return
				}
				go forward(ctx, a, name, remote, connection)
			}
		}()
	}

	a.Watches.Store(true)
	select {
	case <-ctx.Done():
		return nil
	case err := <-failed:
		return err
	}
}

// forward serves one connection. It looks the replica up again, because it may have moved.
func forward(ctx context.Context, a *client.App, name string, port uint16, connection io.ReadWriteCloser) {
	defer connection.Close()
	request := &attach.Request{Arguments: []string{attach.CommandConnect, fmt.Sprint(port)}, Input: true}
	if _, err := runBuiltIn(ctx, a, name, request, connection); err != nil && ctx.Err() == nil {
		a.Talk("colloid: %v", err)
	}
}

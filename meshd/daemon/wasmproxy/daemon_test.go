package wasmproxy_test

import (
	"net/netip"
	"path/filepath"
	"testing"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/meshd/daemon"
	"colloid.net/meshd/daemon/wasmproxy"
	"colloid.net/meshd/mesh/seal"
)

func init() { wasmproxy.StartDaemon = startDaemon }

func startDaemon(t testing.TB, seed netip.AddrPort) (*wasmproxy.Proxy, string, netip.AddrPort) {
	directory := t.TempDir()
	options := daemon.Options{
		Directory: filepath.Join(directory, "state"), Socket: filepath.Join(directory, "s", "sock"),
		Bind: testenv.UnusedAddress(t), Driver: "epoll", LauncherFD: -1, JoinToken: &seal.Key{1}, Quiet: true,
	}

	d, err := daemon.Open(options)
	if err != nil {
		t.Fatal(err)
	}

	done := make(chan error)
	go func() { done <- d.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	if seed.IsValid() {
		client, err := api.Dial(options.Socket)
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := client.Do(api.CodeConnect, append([]byte{0}, seed.String()...)); err != nil {
			t.Fatal(err)
		}
	}

	return d.Wasm(), options.Socket, options.Bind
}

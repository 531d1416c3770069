package e2e

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"colloid.net/internal/audit"
	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/bpfpb"
	"colloid.net/ipc/clusternet"
	"colloid.net/ipc/gwpb"
	"colloid.net/ipc/ring"
	"colloid.net/test/cluster"
)

// commandHelper starts a helper on the first cell and, in place of meshd, repeats a command. It returns the audit log.
func (g gateways) commandHelper(name string, command func(sequence uint64) proto.Message) (auditLog string) {
	binaries, err := programs()
	g.check(err)
	directory := g.t.TempDir()
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: fmt.Sprint("@colloid-hostile-", name, os.Getpid())})
	g.check(err)
	defer listener.Close()

	file, err := listener.File()
	g.check(err)
	defer file.Close()

	process := exec.Command(filepath.Join(binaries, name), "--listen-fd", "3", "--directory", directory,
		"--policy", filepath.Join(g.ConfigDirectory(0), name+".policy"))
	process.ExtraFiles = []*os.File{file}
	g.check(g.Cells[0].Do(process.Start))
	g.t.Cleanup(func() { process.Process.Signal(helper.ReleaseSignal); process.Wait() })
	var link *ring.Link

	g.eventually(name, func() error {
		conn, err := net.DialUnix("unix", nil, listener.Addr().(*net.UnixAddr))
		if err == nil {
			link, err = ring.Accept(conn)
		}
		return err
	})

	go func(ctx context.Context) {
		defer link.Close()
		for sequence := uint64(1); ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			if record, _ := proto.Marshal(command(sequence)); link.Send(record) {
				sequence++
			}
		}
	}(g.t.Context())

	return filepath.Join(directory, audit.FileName)
}

func TestVIPHelpersConfineAHostileMeshd(t *testing.T) {
	testenv.Full(t)
	testenv.Needs(t, testenv.Containers)
	t.Parallel()
	g := gateways{networked: networked{&containers{fixture: startWith(t, cluster.Options{Cells: 1})}}}
	cell, allowed, stolen := g.Cells[0], g.VIP(0).String(), g.VIP(0).Prev().String()
	g.check(errors.Join(cell.Kill(), g.MakeGateway(0, "", ""), g.ForwardVIPs(0, "")))
	g.check(cell.Do(func() error { return serveEchoAt(t, cell.Address.String()+":7007") }))

	const subnet, service = 10<<24 | 64<<16 | 1<<8, 10<<24 | 127<<16 | 9
	process := []uint32{clusternet.Gateway(subnet)}
	lease, network := new(gwpb.Lease), &bpfpb.Network{Subnet: subnet, Port: 7007, Address: cell.Address.String(),
		Services: []*bpfpb.Service{{Address: service, Instances: process, Backends: process}}}

	for _, address := range []string{stolen, "::ffff:" + stolen, g.Operator().String(), cell.Address.String(), "::", allowed} {
		lease.Vips = append(lease.Vips, &gwpb.VIP{Address: address, L2: true, L3: true, Claim: true})
		network.Vips = append(network.Vips, &bpfpb.VIP{Address: address, Port: 7, Target: 7007, Service: service, Active: true})
	}

	raw, _ := proto.Marshal(network)
	logs := []string{
		g.commandHelper("gwd", func(n uint64) proto.Message { return &gwpb.Command{Sequence: n, Lease: lease} }),
		g.commandHelper("bpfd", func(n uint64) proto.Message {
			return &bpfpb.Command{Sequence: n, Body: &bpfpb.Command_Network{Network: &bpfpb.Chunk{Data: raw, Last: true}}}
		}),
	}

	g.eventually("the allowed address", func() error { return echoFrom(g.Outside, "tcp", allowed, 8) })

	if output := g.shell(g.Outside, "busybox arping -w 1 -I switch "+stolen+" || true"); macPattern.MatchString(output) {
		t.Errorf("gwd answers for an address outside its pools: %s", output)
	}

	g.shell(g.Outside, "ip route add "+stolen+" via "+cell.Address.String())
	g.cannotReach(g.Outside, stolen, cell.Address.String())
	g.cannotReach(cell.Do, stolen, g.Operator().String())
	for _, path := range logs {
		if text, _ := os.ReadFile(path); !strings.Contains(string(text), "outside the pools") {
			t.Errorf("%s has no refusal:\n%s", path, text)
		}
	}
}

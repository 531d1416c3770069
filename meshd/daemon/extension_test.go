package daemon

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"colloid.net/cli/host/launcher"
	"colloid.net/internal/helper"
	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/ipc/runnerpb"
	"colloid.net/meshd/controller"
	"colloid.net/meshd/daemon/helpers/helperlink"
	"golang.org/x/sys/unix"
)

// This file is a complete, minimal feature: a helper, a controller and the client between them. The helper borrows
// runnerd's messages; a real one has its own.

func TestMain(m *testing.M) {
	switch filepath.Base(os.Args[0]) {
	case "exampled":
		parse := func(_ string, text []byte) (string, error) { return string(text), nil }
		helper.Main("exampled", helper.Commanded, nil, parse, func(ctx context.Context, p *helper.Process) error {
			return helper.Serve(ctx, p, exampleHelper{})
		})
	case "meshd":
		d, err := Open(Options{Directory: os.Args[3], Socket: os.Args[4], Bind: netip.MustParseAddrPort(os.Args[5]),
			Driver: "epoll", LauncherFD: 3, Helpers: []string{"exampled"}})
		if err != nil {
			panic(err)
		}

		c := &exampleController{host: d.cell.Host()}
		d.cell.Register(controller.Registration{Controller: c})
		helperlink.Bind(d.link("exampled"), "examples", exampleClient{d.link("exampled"), c})
		_ = d.Run(context.Background())
	default:
		m.Run()
	}
}

// exampleHelper answers any command with its PID, UID and capabilities.
type exampleHelper struct{}

func (exampleHelper) Connected(*helper.Session)           {}
func (exampleHelper) Disconnected(*helper.Session, error) {}
func (exampleHelper) Tick()                               {}

func (exampleHelper) Handle(s *helper.Session, _ *runnerpb.Command) error {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	report := fmt.Sprint(os.Getpid(), os.Getuid(), sets[0].Effective)
	s.Audit("report", nil)
	s.Send(&runnerpb.Event{Body: &runnerpb.Event_Hello{Hello: &runnerpb.Hello{Software: report}}})
	return err
}

// exampleController publishes the helper's report.
type exampleController struct {
	controller.Base
	host   controller.Host
	report string
}

func (c *exampleController) Republish() { c.host.Publish("example.report", []byte(c.report)) }

func (c *exampleController) Status(status *api.Status) {
	if value, ok := c.host.Value("example.report"); ok {
		status.Alarms = append(status.Alarms, api.Alarm{Severity: "info", Text: "example " + string(value)})
	}
}

type exampleClient struct {
	link    *helperlink.Link
	feature *exampleController
}

func (c exampleClient) Connected()    { c.Retry() }
func (c exampleClient) Disconnected() {}
func (c exampleClient) Retry() {
	c.link.Send(&runnerpb.Command{Body: &runnerpb.Command_List{List: &runnerpb.List{}}})
}

func (c exampleClient) Event(event *runnerpb.Event) error {
	c.feature.report = event.GetHello().GetSoftware()
	c.feature.Republish()
	return nil
}

func launchExample(t *testing.T) (socket string) {
	check := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}

	root, err := os.MkdirTemp("", "colloid-example-")
	check(err, os.Chmod(root, 0o755))
	t.Cleanup(func() { os.RemoveAll(root) })
	check(exec.Command("install", os.Args[0], root+"/meshd").Run(), os.Link(root+"/meshd", root+"/exampled"))

	o := launcher.Options{Directory: root + "/state", RunDirectory: root + "/run", ConfigDirectory: root}
	if testenv.Has(testenv.OtherUsers) {
		id, err := launcher.LookupIdentity("")
		check(err)
		o.Identity = &id
	}

	socket = root + "/run/socket"
	o.Meshd = launcher.Program{Name: "meshd", Path: root + "/meshd", Confinement: launcher.Confinement{Identity: o.Identity},
		Arguments: []string{root + "/state/meshd", socket, testenv.UnusedAddress(t).String()}}
	spec := launcher.HelperSpec{Name: "exampled", User: "colloid-exampled", Capabilities: []uintptr{unix.CAP_NET_RAW}}
	program, err := spec.Program(root+"/exampled", o)
	check(err)
	o.Helpers = []launcher.Program{program}
	done := make(chan error)
	go func() { done <- launcher.Run(t.Context(), o) }()
	t.Cleanup(func() { check(<-done) })
	return socket
}

func TestNewFeaturePublishesAndSurvivesHelperKill(t *testing.T) {
	socket := launchExample(t)
	var killed, pid, uid, capabilities int
	for range 2 {
		testenv.Eventually(t, "a report from a new helper process", func() bool {
			client, err := api.Dial(socket)
			if err != nil {
				return false
			}
			defer client.Close()

			var status api.Status
			if err := client.DoJSON(api.CodeStatus, []byte{0}, &status); err != nil {
				t.Fatal(err)
			}

			for _, alarm := range status.Alarms {
				_, _ = fmt.Sscanf(alarm.Text, "example %d %d %d", &pid, &uid, &capabilities)
			}

			return pid != killed && slices.ContainsFunc(status.Cell.Helpers, func(h api.HelperInfo) bool {
				return h.Name == "exampled" && h.Connected
			})
		})
		if uid == 0 || testenv.Has(testenv.OtherUsers) && capabilities != 1<<unix.CAP_NET_RAW {
			t.Errorf("the helper runs as uid %d with capabilities %#x", uid, capabilities)
		}

		killed = pid
		if err := unix.Kill(pid, unix.SIGKILL); err != nil {
			t.Fatal(err)
		}
	}
}

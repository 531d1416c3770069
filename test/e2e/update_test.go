package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/cluster"
	"colloid.net/test/e2e/debimage"
)

// destroysOrders is a migration that works on an empty database, and fails halfway on the real one.
const destroysOrders = `if test -s /data/orders; then rm /data/orders; exit 1; fi`

func TestRehearsalStopsAMigrationThatFailsOnTheRealData(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})
	s.updateShop(0, "up-to-date", "")

	s.release(shopVersion{name: "bad", migrate: destroysOrders})
	s.updateShop(0, "outdated", "", "--dry-run")
	s.updateShop(3, "rehearsal-failed", "the job shop-migrate has failed")
	s.expectOnlyProduction()
	s.awaitAlarms(api.AlarmUpdateHeld, 1)

	s.prints(0, "", "pull", "-f", s.compose)
	s.prints(0, "has failed a rehearsal", "up", "-d", "-f", s.compose)
	s.expect("/orders", "first")
	s.expect("/", "first")

	s.release(shopVersion{name: "good"})
	s.updateShop(0, "updated", "")
	s.expectOnlyProduction()
	s.awaitAlarms(api.AlarmUpdateHeld, 0)
	s.expect("/", "good")
	s.expect("/orders", "first")

	// This machine's earlier pull must not bring back an older image, and neither must a tag that moves back.
	s.prints(0, "shop-app unchanged", "up", "-d", "-f", s.compose)
	s.release(shopVersion{name: "first"})
	s.updateShop(0, "up-to-date", "")
	s.expect("/seen", "first good")
}

func TestFailedRehearsalShowsTheLogOfItsCopy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})

	for _, c := range []struct {
		version      shopVersion
		problem, log string
	}{
		{shopVersion{name: "erring", status: http.StatusInternalServerError}, "answers 500", "cannot serve /home"},
		{shopVersion{name: "crashing", start: "echo no such column; exit 1"}, "shop-app has exited", "no such column"},
	} {
		s.release(c.version)
		said := s.updateShop(3, "rehearsal-failed", c.problem)
		if !strings.Contains(said, c.log) || strings.Contains(said, "`colloid logs") {
			t.Errorf("%s: the output lacks the copy's log, or names a command that finds no copy", c.version.name)
		}
	}
}

func TestRehearsalReachesNothingButItself(t *testing.T) {
	testenv.Gate(t)
	testenv.Guards(t, testenv.Security)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{PolicyLines: "allow_host_port " + echoPort + "\n"})
	s.check(s.cell.Do(func() error { return serveEcho(t) }))
	s.check(s.AtOperator(func() error { return serveEchoAt(t, net.JoinHostPort(s.Operator().String(), echoPort)) }))
	production := s.enter("stateful.shop-app", 0)

	s.release(shopVersion{name: "next"})
	u := s.beginUpdate("shop", "--watch", "10m")
	s.awaitLine(u, "watching shop-rehearsal")
	app, proxy := s.enter("stateful.shop-rehearsal-app", 0), s.enter("spread.shop-rehearsal-proxy", 0)

	// The same requests work from production, so each refusal below is the copy's own.
	host, outside := s.cell.Address.String(), s.Operator().String()
	published := func(from box) error {
		conn, err := dialFrom(from.do, "tcp", host, "8081", 5*time.Second)
		if err == nil {
			conn.Close()
		}
		return err
	}
	s.check(published(production))
	for _, address := range []string{host, outside} {
		s.eventually("TCP to "+address, func() error { return echoFrom(production.do, "tcp", address, 8) })
	}

	own := s.resolve(proxy, "shop-app")
	s.reaches(proxy.do, own[0])
	real := slices.Concat(s.resolve(production, "shop-app"), s.resolve(production, "shop-app-0"))
	if len(real) == 0 || slices.Contains(real, own[0]) {
		t.Fatalf("the copy finds its application at %q, and production at %q", own, real)
	}

	s.cannotReach(app.do, append(real, host, outside, app.gateway)...)
	s.cannotReach(production.do, own...)
	if published(app) == nil {
		t.Error("the copy reaches production's published port")
	}
	if found := s.resolve(app, "shop.example"); len(found) > 0 {
		t.Errorf("the copy has resolved a foreign name to %q", found)
	}
	if score, _ := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", app.pid)); strings.TrimSpace(string(score)) != "1000" {
		t.Errorf("the copy's OOM score is %q", score)
	}

	s.check(u.Process.Kill())
	_ = u.Wait()
	s.update(0, "--clean-up")
	s.expectOnlyProduction()
	s.expect("/orders", "first")
	s.expect("/seen", "first")
}

func TestUpdateLeavesAProjectWithTheNameOfItsCopyAlone(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})
	s.release(shopVersion{name: "next"})

	s.deploy(s.idle("stateful shop-rehearsal-data", 0, "project shop-rehearsal; volume shop-rehearsal-data /data"))
	s.awaitState("stateful.shop-rehearsal-data", "ok")
	s.updateShop(1, "refused", "the workload shop-rehearsal-data is no part of a rehearsal")

	s.run(s.cell, 0, "delete", "shop-rehearsal-data")
	s.updateShop(1, "refused", "the volume shop-rehearsal-data-0 is no part of a rehearsal")
	s.update(0, "--clean-up")
	s.prints(0, "shop-rehearsal-data-0", "volumes")
}

func TestUpdateSurvivesAKillAtEachStep(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})
	s.release(shopVersion{name: "next"})

	// Each run also cleans up after the one before.
	steps := []string{"create volume", "updating shop-rehearsal", "watching shop-rehearsal", "has passed\ndeleting", "shop-migrate updated"}
	for _, step := range steps {
		u := s.beginUpdate("shop", "--watch", "2s")
		s.awaitLine(u, step)
		s.check(u.Process.Kill())
		_ = u.Wait()
		s.expect("/orders", "first")
	}

	s.update(0, "shop", "--watch", "2s")
	s.expectOnlyProduction()
	s.expect("/", "next")
	s.expect("/seen", "first next")
}

func TestUpdateThatFailsInProductionRestoresNothing(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})

	bad := s.release(shopVersion{name: "bad", start: "exit 1"})
	s.updateShop(3, "failed", "shop-app does not work", "--no-rehearsal")
	s.awaitAlarms(api.AlarmUpdateFailed, 1)
	s.prints(3, "colloid rollback shop 1 --with-data", "status")

	// The volume has seen the new image, so only a requested rollback may bring back the old one.
	s.update(-1, "shop", "--no-rehearsal")
	s.update(0, "--scheduled")
	s.prints(0, bad, "get", "shop-app")

	s.prints(0, "", "rollback", "shop", "1", "--with-data", "--yes", "--wait")
	s.awaitAlarms(api.AlarmUpdateFailed, 0)
	s.expect("/seen", "first")
}

func TestUpdateRollsBackWhatHasNoData(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{}, `command: [nc, -ll, -p, "80", -e, nc, app, "8080"]`,
		`command: [sh, -c, "test ! -e /broken && exec nc -ll -p 80 -e nc app 8080"]`)

	s.registry.Push(t, "idle:1", imagetest.Busybox(t, runtime.GOARCH, v1.Config{}, imagetest.File{Name: "broken"}))
	s.updateShop(3, "rolled-back", "shop-proxy did not work in production", "--no-rehearsal")
	s.awaitAlarms(api.AlarmUpdateHeld, 1)
	s.expect("/orders", "first")

	s.updateShop(0, "up-to-date", "")
	s.release(shopVersion{name: "next"})
	s.updateShop(0, "updated", "")
	s.expect("/", "next")
}

func TestLaptopBringsBackNoOlderImage(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})

	s.release(shopVersion{name: "evening"})
	s.prints(0, "", "pull", "-f", s.compose)
	night := s.release(shopVersion{name: "night"})

	// The host has none of the laptop's records.
	s.cell.ClientEnvironment = []string{"XDG_CONFIG_HOME=" + t.TempDir()}
	s.updateShop(0, "updated", "")
	s.cell.ClientEnvironment = nil

	file, err := os.ReadFile(s.compose)
	s.check(err)
	edited := strings.NewReplacer("GREETING: hello", "GREETING: hello, COLOR: red", "[sh, /migrate]", "[sh, /migrate, again]").Replace(string(file))
	s.check(os.WriteFile(s.compose, []byte(edited), 0o644))

	s.prints(0, "shop-app updated", "up", "--wait", "-f", s.compose)
	s.prints(0, "", "down", "-f", s.compose)
	s.prints(0, "", "up", "--wait", "--force-recreate", "-f", s.compose)
	s.prints(0, night, "get", "shop-app")

	if seen := slices.Compact(strings.Fields(s.must("/seen"))); !slices.Equal(seen, []string{"first", "night"}) {
		t.Errorf("the data has seen %q", seen)
	}
}

func TestUpdateWaitsForALongMigration(t *testing.T) {
	testenv.Full(t)
	t.Parallel()

	// An ordinary update has two minutes.
	migration := fmt.Sprintf("test -e /data/migrated || { sleep %d; touch /data/migrated; }", testenv.Size(130, 360))
	for name, version := range map[string]shopVersion{"in a job": {migrate: migration}, "at the start": {start: migration}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startUpdatedShop(t, withSync(t, cluster.Options{}))

			version.name = "slow"
			s.release(version)
			s.updateShop(0, "updated", "")
			s.expect("/", "slow")
			s.expect("/orders", "first")
		})
	}
}

func TestUpdateRehearsesOnOneOfSeveralHosts(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, withSync(t, cluster.Options{Cells: 3}))

	owner, err := cluster.WaitVolume(t.Context(), s.Cells, "shop-data-0", "ok")
	s.check(err)
	s.cell = s.Except(owner)[0]

	s.release(shopVersion{name: "bad", migrate: destroysOrders})
	s.updateShop(3, "rehearsal-failed", "the job shop-migrate has failed")
	s.release(shopVersion{name: "good"})
	s.updateShop(0, "updated", "")
	s.expectOnlyProduction()
	s.expect("/orders", "first")
	s.expect("/seen", "first good")

	s.release(shopVersion{name: "later"})
	absent := s.Except(owner, s.cell)[0]
	s.check(absent.PowerOff())
	s.await(s.cell, "the dead host", func(status *api.Status) bool { return status.HasAlarm(api.AlarmCellDead) })
	s.updateShop(1, "refused", absent.Name+" is not up")
}

func TestRehearsalReadsHostPathsAndWritesNone(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()

	directory, err := os.MkdirTemp("/srv", "colloid-e2e-")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.RemoveAll(directory) })
	if err := shellIn(directory, "mkdir catalog scans; echo bread >catalog/list; chmod 755 .; chown 65534:65534 scans"); err != nil {
		t.Fatal(err)
	}

	s := startUpdatedShop(t, cluster.Options{PolicyLines: "path " + directory + " project=shop\n"},
		`volumes: ["data:/data"]}`, fmt.Sprintf(`volumes: ["data:/data", "%s/catalog:/catalog:ro", "%[1]s/scans:/scans"]}`, directory),
		"name: shop", fmt.Sprintf("name: shop\nx-colloid: {host: {$HOST: [%s]}}", directory))

	if _, said := s.update(-1, "--nightly", "shop"); !strings.Contains(said, directory+"/scans") || !strings.Contains(said, "--yes") {
		t.Error("the switch does not ask about the writable path")
	}

	s.release(shopVersion{name: "next", migrate: "grep bread /catalog/list && echo ran >>/scans/log || exit 1"})
	s.updateShop(0, "updated", "")
	if log, _ := os.ReadFile(directory + "/scans/log"); string(log) != "ran\n" {
		t.Errorf("the host's path has %q, want one line from production", log)
	}
}

const brokerFile = `name: shop
volumes: {data: {}}
services:
  broker:
    image: %s
    volumes: ["data:/data"]
    healthcheck: {test: "netstat -ltn | grep -q ':5672 '", start_period: 10m}
    deploy: {update_config: {monitor: 1s}}
`

// RabbitMQ names its data after the host. Under another name, it starts healthy and empty.
func TestCopyOfRabbitMQHasItsQueues(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := startUpdatedHost(t, withSync(t, cluster.Options{}), nil)
	s.check(errors.Join(cluster.WaitSyncCells(t.Context(), s.Cells), s.AllowExec(t.Context())))

	image := debimage.RabbitMQ(t)
	s.registry.Push(t, "rabbitmq:1", image)
	s.check(os.WriteFile(s.compose, fmt.Appendf(nil, brokerFile, s.in("rabbitmq:1")), 0o644))
	s.runSlow("up", "--wait", "-f", s.compose)

	const declare = `rabbit_amqqueue:declare(rabbit_misc:r(<<"/">>, queue, <<"orders">>), true, false, [], none, <<"test">>),
		mnesia:sync_log().`
	s.runSlow("exec", "shop-broker", "--", "rabbitmqctl", "eval", declare)

	s.registry.Push(t, "rabbitmq:1", s.withPrograms(image, map[string]string{"version": "next"}))
	u := s.beginUpdate("shop", "--watch", "10m")
	s.awaitLine(u, "updating shop-rehearsal")
	s.awaitLine(u, "watching shop-rehearsal")
	if queues := s.runSlow("exec", "shop-rehearsal-broker", "--", "rabbitmqctl", "list_queues"); !strings.Contains(queues, "orders") {
		t.Errorf("the copy lacks the queue:\n%s", queues)
	}

	s.check(u.Process.Signal(os.Interrupt))
	_ = u.Wait()
	s.expectNoCopy()
}

func TestConsoleShowsAFailedUpdate(t *testing.T) {
	// Not parallel: Chromium's CPU use would disturb the others.
	testenv.Full(t)
	testenv.Admit(t, testenv.Heavy)
	s := startUpdatedShop(t, cluster.Options{Helpers: []string{"consoled"}})
	s.update(0, "--nightly", "shop", "--watch", "2s")

	link, err := s.ServeConsole()
	s.check(err)
	tab := startBrowser(t)
	tab.do(chromedp.Navigate(link))
	tab.until(`$('main') && !location.href.includes('token')`)
	tab.visit("projects/shop", "Every night", "no problem")

	s.release(shopVersion{name: "bad", migrate: destroysOrders})
	s.updateShop(3, "rehearsal-failed", "")
	tab.visit("projects/shop", "kept the old images")
}

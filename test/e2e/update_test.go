package e2e

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"colloid.net/internal/testenv"
	"colloid.net/ipc/api"
	"colloid.net/test/cluster"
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

	s.release(shopVersion{name: "bad", start: "exit 1"})
	s.updateShop(3, "failed", "shop-app does not work", "--no-rehearsal")
	s.awaitAlarms(api.AlarmUpdateFailed, 1)
	s.prints(3, "colloid rollback shop 1 --with-data", "status")

	s.prints(0, "", "rollback", "shop", "1", "--with-data", "--yes", "--wait")
	s.awaitAlarms(api.AlarmUpdateFailed, 0)
	s.expect("/seen", "first")
}

// brokenVersions has the faults that a rehearsal must find.
var brokenVersions = []shopVersion{
	{migrate: destroysOrders},
	{status: http.StatusInternalServerError},
	{start: "exit 1"},
	{status: http.StatusNotFound},
	{start: "sleep 9999"},
	{start: "test -e /data/half || { touch /data/half; exit 1; }"},
}

// nights returns the number of nights to test, which $COLLOID_NIGHTS sets. Every fifth has a broken image.
func nights() int {
	if count, err := strconv.Atoi(os.Getenv("COLLOID_NIGHTS")); err == nil {
		return count
	}
	if long() {
		return 100
	}
	return 10
}

func TestNightlyUpdatesNeedNobody(t *testing.T) {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	t.Parallel()
	s := startUpdatedShop(t, cluster.Options{})
	s.update(0, "--nightly", "shop", "--watch", "2s", "--deadline", "60s")
	s.prints(0, "Nightly updates: shop", "status")
	confirmed := s.orderMeanwhile()

	// tick runs the timer at 03:00, some days after the last time.
	year, month, day := time.Now().Date()
	tick := func(days int) {
		day += days
		offset := time.Until(time.Date(year, month, day, 3, 0, 0, 0, time.Local))
		s.update(-1, "--scheduled", "--clock-offset", offset.String())
	}

	good := []string{"first"}
	for night := range nights() {
		version, isBroken := shopVersion{}, night%5 == 1
		if isBroken {
			version = brokenVersions[night/5%len(brokenVersions)]
		}
		version.name = fmt.Sprint("night", night)
		s.release(version)

		tick(1)
		s.expect("/", good[len(good)-1]) // the image is too young
		tick(7)

		alarms := 1
		if !isBroken {
			good, alarms = append(good, version.name), 0
		}
		s.expect("/", good[len(good)-1])
		s.awaitAlarms(api.AlarmUpdateHeld, alarms)
		s.expectOnlyProduction()
	}

	want := confirmed()
	s.expect("/seen", strings.Join(good, " "))
	stored := strings.Fields(s.must("/orders"))
	if lost := slices.DeleteFunc(want, func(order string) bool { return slices.Contains(stored, order) }); len(lost) > 0 {
		t.Errorf("the confirmed orders %q are lost", lost)
	}
}

// orderMeanwhile places orders until its result is called, which returns those that the shop has confirmed.
func (s updatedShop) orderMeanwhile() (stop func() []string) {
	var confirmed []string
	var client sync.WaitGroup
	done := make(chan struct{})

	client.Go(func() {
		for number := 0; ; number++ {
			if _, err := s.get(fmt.Sprint("/order/", number)); err == nil {
				confirmed = append(confirmed, strconv.Itoa(number))
			}
			select {
			case <-done:
				return
			case <-time.After(300 * time.Millisecond):
			}
		}
	})

	stop = sync.OnceValue(func() []string {
		close(done)
		client.Wait()
		return confirmed
	})
	s.t.Cleanup(func() { stop() })
	return stop
}

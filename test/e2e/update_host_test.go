package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"colloid.net/internal/testenv"
	"colloid.net/runnerd/image/imagetest"
	"colloid.net/test/e2e/debimage"
)

// hostedShop is the project of updatedShop on a host with systemd. The user admin has made that a cluster, so root has no key.
type hostedShop struct {
	dockerHost
	registry *imagetest.Registry
}

func prepareHostedShop(t *testing.T) hostedShop {
	testenv.Full(t)
	testenv.Guards(t, testenv.Data)
	needDockerHost(t)
	t.Parallel()

	h := hostedShop{dockerHost: startDockerHost(t)}
	registry, allow := h.startRegistry()
	h.registry = registry
	h.release(shopVersion{name: "first"})
	registry.Push(t, "idle:1", debimage.Image(t, v1.Config{}))

	file := strings.NewReplacer("GREETING: hello", "GREETING: hello, TOKEN: sesame", ", secret: TOKEN from literal sesame", "").Replace(updatedShopFile)
	h.writeFile("shop/compose.yaml", fmt.Sprintf(file, registry.Host+"/shop:1", registry.Host+"/idle:1"))
	h.initCluster()
	h.asAdmin(allow)
	return h
}

func (h hostedShop) release(v shopVersion) { h.registry.Push(h.t, "shop:1", v.image(h.t)) }

// grant follows the remedy of an update for which root has no key.
func (h hostedShop) grant(arguments string) {
	h.t.Helper()
	said := h.expectAs("admin", 1, "sudo colloid update "+arguments, "cannot update shop yet")
	h.t.Log(said)
	h.asAdmin(advisedCommand(h.t, said, "colloid trust add"))
}

// awaitPage waits until a page has exactly some words.
func (h hostedShop) awaitPage(path, words string) {
	h.t.Helper()
	h.awaitText(fmt.Sprintf(`echo "[$(curl -sfL -m 20 http://%s:8081%s | uniq | xargs)]"`, h.Address, path), "["+words+"]")
}

func (h hostedShop) expectNoCopy() {
	h.t.Helper()
	if listed := h.asRoot("colloid ps -A; colloid volumes"); strings.Contains(listed, "rehearsal") {
		h.t.Fatalf("a copy is left:\n%s", listed)
	}
}

func TestTimerUpdatesAMovedProject(t *testing.T) {
	h := prepareHostedShop(t)
	h.asRoot("cd ~admin/shop; docker compose up -d --quiet-pull")
	h.awaitPage("/order/first", "first")
	h.asAdmin("cd shop; colloid up --from-docker=shop --link-docker --accept no-backup --wait")

	h.grant("--nightly shop")
	h.step("the switch", func() {
		t.Log(h.asAdmin("sudo colloid update --nightly shop --min-age 0 --watch 2s", "between 02:00 and 06:00"))
	})

	// In this time zone, it is between 03:00 and 04:00.
	zone := fmt.Sprintf("/usr/share/zoneinfo/Etc/GMT%+d", (time.Now().UTC().Hour()-3+36)%24-12)
	h.shell("ssh root@host1 'rm -f /etc/localtime; cat >/etc/localtime' <" + zone)

	night := func(texts ...string) {
		t.Log(h.asRoot("systemctl is-active colloid-update.timer; systemctl start colloid-update; journalctl -o cat -u colloid-update", texts...))
		h.expectNoCopy()
	}
	h.step("a good night", func() {
		h.release(shopVersion{name: "next"})
		night("has passed", "shop updated")
		h.awaitPage("/", "next")
	})

	h.step("cron's up beside Docker's older tag", func() {
		for _, script := range []string{"up -d", "up -d --force-recreate", "down && docker compose up -d", "pull && docker compose up -d"} {
			t.Log(h.asRoot(byCron("cd ~admin/shop && docker compose " + script)))
			h.awaitPage("/", "next")
		}
		h.asAdmin("cd shop; colloid up --wait; colloid up --wait --pull always")
		h.awaitPage("/seen", "first next")
	})

	h.step("a bad night", func() {
		h.release(shopVersion{name: "bad", migrate: "echo no such column; exit 1"})
		h.asRoot(`sed -Ei 's/("tried": *")[0-9]+/\12000/' /var/lib/colloid/updates/shop.json`) // as if that had been long ago
		night("no such column", "Production is unchanged")
		h.asAdmin("colloid status || true", "shop keeps its old images")
		h.awaitPage("/orders", "first")
	})
}

func TestUpdateSurvivesAPowerCutAtEachStep(t *testing.T) {
	h := prepareHostedShop(t)
	h.asAdmin("cd shop; colloid up --wait")
	h.release(shopVersion{name: "next"})
	h.asAdmin("sudo colloid update shop --dry-run", "no key that may update shop")
	h.grant("shop")

	// Each run also cleans up after the one before.
	var orders []string
	for i, step := range []string{"create volume", "updating shop-rehearsal", "watching shop-rehearsal", "has passed", "shop-migrate updated"} {
		orders = append(orders, fmt.Sprint("order", i))
		h.awaitPage("/order/"+orders[i], "first")

		t.Log(h.asAdmin(fmt.Sprintf(`: >said; sudo colloid update shop --watch 2s >said 2>&1 </dev/null &
			until grep -q '%s' said; do test -d /proc/$! || { cat said; exit 1; }; sleep 0.05; done; cat said`, step)))
		h.check(h.PowerOff())
		h.check(h.PowerOn(t.Context()))
		h.awaitPage("/orders", strings.Join(orders, " "))
	}

	t.Log(h.asAdmin("sudo colloid update shop --watch 2s"))
	h.expectNoCopy()
	h.awaitPage("/", "next")
	h.awaitPage("/seen", "first next")
	h.awaitPage("/orders", strings.Join(orders, " "))
}

package e2e

import (
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
)

// The console runs on the operator's machine, so each restore has to be signed there and to reach the hosts over SSH.
func TestConsoleRestoresOverSSH(t *testing.T) {
	t.Parallel()
	s := startSmallShop(t, 2, "root@host1", "One copy, no backup")
	s.show("colloid cells add --packages v1 root@host2")
	s.setUpBackups()
	s.expect(1, "ssh host1 colloid stop shop-db", "sign")
	tab := s.openConsole()

	restore := func(open func(), confirmation string) {
		s.same("the mistake", s.query("DROP TABLE orders"), "DROP TABLE")
		open()
		tab.confirm(confirmation)
		s.eventually("colloid exec shop-db -- psql -Atc 'SELECT count(*) FROM orders'", `^1\n`)
	}

	clickInRow := func(table, text, action string) {
		tab.until(`[...$('[aria-label=%s]').rows].find(r => r.innerText.includes(%q)).querySelector('[data-action=%s]:enabled').click(), true`,
			table, text, action)
	}

	tab.visit("volumes/shop-db-0", "host1", "host2", "owner")
	for _, action := range []string{"snapshot", "backup"} {
		tab.click("[data-action=" + action + "]")
		tab.confirm("")
	}

	restore(func() { clickInRow("snapshots", "manual", "restore-snapshot") }, "shop-db-0")
	restore(func() { tab.click("[data-action=restore-backup]") }, "shop-db-0")
	restore(func() {
		tab.visit("projects/shop/releases")
		clickInRow("releases", "manual", "restore-project")
		tab.shows("dialog", "REPLACE the data of volume shop-db-0")
	}, "shop")

	s.orderThrough(s.host(2))
}

// openConsole starts the console on the operator's machine. The browser is in another network namespace, so it uses a proxy.
func (s *smallShop) openConsole(flags ...string) *browser {
	_, printed := s.background("exec colloid console --listen 127.0.0.1:0 " + strings.Join(flags, " "))
	address, err := url.Parse(printed)
	s.check(err)

	proxy := httputil.NewSingleHostReverseProxy(address)
	proxy.Transport = s.cluster.HTTP(0).Transport
	server := httptest.NewServer(proxy)
	s.t.Cleanup(server.Close)

	tab := startBrowser(s.t)
	tab.do(chromedp.Navigate(server.URL + "/#" + address.Fragment))
	tab.until(`$('main') && !location.href.includes('token')`)
	return tab
}

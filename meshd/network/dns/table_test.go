package dns

import (
	"net/netip"
	"slices"
	"testing"

	"colloid.net/internal/workload"
)

func TestOwnProjectsNameNeverLeadsToAnother(t *testing.T) {
	service := func(project, name string, networks ...string) *Service {
		return &Service{Name: project + "-" + name, Project: project, Networks: networks, Aliases: []workload.Alias{{Name: name}}}
	}

	client := netip.MustParseAddr("10.64.1.2")
	web := service("shop", "web", "copy-net", "shop-net")
	web.Clients = []Client{{Addresses: []netip.Addr{client}}}
	table := NewServiceTable([]*Service{
		service("copy", "db", "copy-net", "shop-net"), service("copy", "queue", "copy-net"), service("copy", "mail", "copy-net"),
		service("shop", "db", "shop-net"), service("shop", "queue", "hidden"), web,
	}).For(client)

	for name, want := range map[string][]string{
		"db": {"shop-db"}, "db.shop_net": {"shop-db"}, "queue": nil,
		"mail": {"copy-mail"}, "copy-db": {"copy-db"}, "db.copy_net": {"copy-db"},
	} {
		var got []string
		for _, s := range table.lookup(name) {
			got = append(got, s.Name)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s leads to %q, want %q", name, got, want)
		}
	}
}

func TestNoAliasTakesTheNameOfTheEdge(t *testing.T) {
	client, edge := netip.MustParseAddr("10.64.1.2"), netip.MustParseAddr("10.64.1.1")
	thief := &Service{Name: "thief", Networks: []string{"default"}, Aliases: []workload.Alias{{Name: EdgeName}}}
	thief.Clients = []Client{{Addresses: []netip.Addr{client}}}

	got := NewServiceTable([]*Service{thief}, edge).For(client).lookup(EdgeName)
	if len(got) != 1 || !slices.Equal(got[0].Addresses, []netip.Addr{edge}) {
		t.Errorf("got %+v", got)
	}
}

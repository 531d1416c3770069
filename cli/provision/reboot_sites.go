package provision

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"colloid.net/cli/output"
	"colloid.net/cli/provision/visitor"
	"colloid.net/ipc/api"
)

// visitSites begins to request the cluster's sites. The returned function ends that, and prints the results.
func (r *reboot) visitSites(ctx context.Context) (finish func()) {
	routes := r.commonRoutes()
	if len(routes) == 0 {
		return func() {}
	}

	edges := map[string][]string{"http": r.edgeAddresses(ctx, false), "https": r.edgeAddresses(ctx, true)}
	visitors := make([]*visitor.Visitor, len(routes))
	var starting sync.WaitGroup
	for i, route := range routes {
		scheme := "https"
		if route.TLS == "none" {
			scheme = "http"
		}

		starting.Go(func() { visitors[i] = visitor.Start(ctx, scheme+"://"+route.Name(), edges[scheme]) })
	}
	starting.Wait()

	return func() {
		table := output.NewTable(r.app.Output, "SITE", "REQUESTS", "FAILED", "LONGEST WAIT", "NOTE")
		for i, v := range visitors {
			table.Row(describeVisits(routes[i].Name(), v.Stop())...)
		}
		_ = table.Flush() // the exit status is that of the reboots
	}
}

func describeVisits(site string, result visitor.Result) []string {
	if result.Requests == 0 {
		return []string{site, "-", "-", "-", fmt.Sprint("not measured, because the first request failed: ", result.Err)}
	}

	note := "reached through DNS"
	if result.IsDirect {
		note = "reached at the hosts' addresses, without DNS"
	}
	if result.Err != nil {
		note += "; last failure: " + result.Err.Error()
	}
	return []string{site, fmt.Sprint(result.Requests), fmt.Sprint(result.Failed), result.Longest.Round(time.Millisecond).String(), note}
}

// commonRoutes returns the probed routes that every host reports, so that no single host chooses what this machine requests.
func (r *reboot) commonRoutes() (routes []api.Route) {
	for i, h := range r.hosts {
		if h.status.Ingress == nil {
			return nil
		}

		known := h.status.Ingress.Routes
		if i == 0 {
			routes = slices.Clone(known)
		}
		routes = slices.DeleteFunc(routes, func(route api.Route) bool {
			return route.Probe == nil || !slices.ContainsFunc(known, func(other api.Route) bool { return other.Name() == route.Name() })
		})
	}
	return routes[:min(len(routes), api.RoutesMax)]
}

// edgeAddresses returns the ports of the edges, at the addresses that the operator logs in to.
func (r *reboot) edgeAddresses(ctx context.Context, usesTLS bool) (addresses []string) {
	for _, h := range r.hosts {
		for _, e := range edgesOf(h.status) {
			listeners := e.HTTP
			if usesTLS {
				listeners = e.HTTPS
			}
			if e.Cell != h.cell || len(listeners) == 0 {
				continue
			}

			if listener, err := netip.ParseAddrPort(listeners[0]); err == nil {
				addresses = append(addresses, netip.AddrPortFrom(h.destination.Address(ctx), listener.Port()).String())
			}
		}
	}
	return addresses
}

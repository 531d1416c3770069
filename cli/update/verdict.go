package update

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"colloid.net/cli/client"
	"colloid.net/cli/deploy"
	"colloid.net/cli/exit"
	"colloid.net/internal/webcheck"
	"colloid.net/internal/workload"
	"colloid.net/ipc/api"
)

// Request is one page that a rehearsal has requested. A status is that after all redirects within the project. It is 0 if no
// answer came, and 1 if the answer was not HTTP.
type Request struct {
	Workload   string `json:"workload"`
	URL        string `json:"url"`
	Production int    `json:"production"`
	Control    int    `json:"control"`           // of the copy with the old images
	Updated    *int   `json:"updated,omitempty"` // of the copy with the new images
}

const redirectsMax = 10

// target is a request to one container port.
type target struct {
	key  string // of a workload in production
	port uint16
	url  url.URL
	// route is set if an edge would pass the request on.
	route *workload.Ingress
}

func (t target) String() string {
	if t.url.Host == "" {
		return fmt.Sprint("/ on port ", t.port)
	}
	return t.url.String()
}

// visit is a target and its answers so far.
type visit struct {
	target
	production, control, updated api.PortAnswer
}

func isSuccess(a api.PortAnswer) bool { return a.Status/100 == 2 }

// isAsGood reports whether an answer keeps all that an earlier one has shown to work.
func isAsGood(a, earlier api.PortAnswer) bool {
	keepsSuccess := isSuccess(a) || !isSuccess(earlier)
	return !earlier.Works() || (a.Keeps(earlier) && keepsSuccess)
}

// parseURL reads a value of --url.
func parseURL(text string) (service string, _ *url.URL, _ error) {
	service, address, _ := strings.Cut(text, "=")
	u, err := url.Parse(address)
	isHTTP := err == nil && (u.Scheme == "http" || u.Scheme == "https")
	isValid := isHTTP && u.Hostname() != "" && u.User == nil
	if service == "" || !isValid {
		return "", nil, exit.Errorf(exit.Usage, "--url is invalid, expected SERVICE=URL without a password, as in web=https://shop.example.com/")
	}
	return service, u, nil
}

// portOf returns the port that a browser would connect to.
func portOf(u *url.URL) uint16 {
	if number, err := strconv.ParseUint(u.Port(), 10, 16); err == nil {
		return uint16(number)
	}
	if u.Scheme == "https" {
		return 443
	}
	return 80
}

// findTargets returns the project's routes, the ports that have answered after its release, and those of --url.
func (r *run) findTargets() (targets []target, _ error) {
	for _, key := range r.keys() {
		for _, route := range r.history.Stored[key].Ingress {
			path := cmp.Or(route.Rule(workload.RuleProbe), route.Path, "/")
			u, err := url.Parse("https://" + route.Host + path)
			isProbed := path != workload.ProbeNone && !route.IsAnsweredByEdge() && !strings.HasPrefix(route.Host, "*.")
			if err == nil && isProbed {
				targets = append(targets, target{key, route.Port, *u, &route})
			}
		}

		if check := client.FindWorkload(r.history.Status, key).PortCheck; check != nil {
			for _, answer := range check.Answers {
				targets = append(targets, target{key: key, port: answer.Port})
			}
		}
	}

	for _, text := range r.URLs {
		service, u, err := parseURL(text)
		if err != nil {
			return nil, err
		}

		key := cmp.Or(deploy.KeyOf(r.history.Stored, r.Project+"-"+service), deploy.KeyOf(r.history.Stored, service))
		if key == "" || r.history.Stored[key].Job {
			return nil, exit.Errorf(exit.Usage, "--url names %.80q, which is no service of %s", service, r.Project)
		}
		targets = append(targets, cmp.Or(r.locate(u, []string{key}), target{key: key, port: portOf(u), url: *u}))
	}
	return targets, nil
}

// locate returns the container that a visitor's request for a URL reaches, among some workloads. The result is zero if there is none.
func (r *run) locate(u *url.URL, keys []string) (found target) {
	for _, key := range keys {
		for _, route := range r.history.Stored[key].Ingress {
			matches := route.Host == u.Hostname() && strings.HasPrefix(u.Path+"/", route.Path+"/") && !route.IsAnsweredByEdge()
			if matches && (found.route == nil || len(route.Path) > len(found.route.Path)) {
				found = target{key, route.Port, *u, &route}
			}
		}
	}

	for _, key := range keys {
		for _, port := range r.history.Stored[key].EachPort() {
			if found.key == "" && port.Protocol == workload.TCP && port.Host == portOf(u) {
				found = target{key: key, port: port.Container, url: *u}
			}
		}
	}
	return found
}

// follow returns the target of a redirect. The result is zero if the redirect leaves the project.
func (r *run) follow(from target, to *url.URL) target {
	found := r.locate(to, append([]string{from.key}, r.keys()...))
	switch {
	case found.route != nil:
		return found
	case from.route == nil && from.url.Scheme == to.Scheme && from.url.Host == to.Host:
		return target{key: from.key, port: from.port, url: *to}
	case found.key == "" && from.route == nil && from.url.Hostname() == to.Hostname():
		return target{key: from.key, port: portOf(to), url: *to}
	}
	return found
}

// fetch requests a page from production or from the copy. keyOf gives the key there.
func (r *run) fetch(ctx context.Context, status *api.Status, t target, keyOf func(string) string) (answer api.PortAnswer) {
	for hop := range redirectsMax {
		address := addressOf(status, keyOf(t.key), t.port)
		if !address.IsValid() {
			return answer
		}

		response := webcheck.Get(ctx, t.request(address))
		isDeadRedirect := hop > 0 && response.Status <= api.StatusNotHTTP
		if isDeadRedirect && t.route == nil && !r.hasPort(t) {
			return answer // the redirect was meant for a proxy in front of the project
		}

		answer = response.PortAnswer
		if response.Location == nil {
			return answer
		}

		if t.route == nil {
			t.url = response.URL
		}
		t = r.follow(t, response.Location)
		if t.key == "" {
			return answer
		}
	}
	return answer
}

// hasPort reports whether a workload declares the port of a target.
func (r *run) hasPort(t target) bool {
	return slices.ContainsFunc(r.history.Stored[t.key].EachPort(), func(port workload.Port) bool { return port.Container == t.port })
}

// request returns the request as the container gets it.
func (t target) request(address netip.AddrPort) webcheck.Request {
	q := webcheck.Request{Address: address, URL: t.url}
	if t.route == nil {
		return q
	}

	scheme := "https"
	if t.route.TLS == workload.TLSNone {
		scheme = "http"
	}
	q.URL.Scheme = "http"
	q.Header = map[string][]string{"X-Forwarded-Proto": {scheme}, "X-Forwarded-Host": {t.url.Host}}
	if t.route.Rule(workload.RuleStrip) == "true" {
		q.URL.Path, q.URL.RawPath = strings.TrimPrefix(q.URL.Path, t.route.Path), ""
	}
	return q
}

// addressOf returns a port at a workload's service address, which leads to a ready container on any host. It may be the zero value.
func addressOf(status *api.Status, key string, port uint16) netip.AddrPort {
	if status.ClusterNetwork == nil {
		return netip.AddrPort{}
	}

	for _, service := range status.ClusterNetwork.Services {
		if service.Name == client.NameOf(key) && len(service.Addresses) > 0 {
			address, _ := netip.ParseAddr(service.Addresses[0]) // the result is invalid then
			return netip.AddrPortFrom(address, port)
		}
	}
	return netip.AddrPort{}
}

// ask repeats the visits until each has an answer that satisfies, or until the time of --watch is over. take stores an answer.
func (h *rehearsal) ask(ctx context.Context, keyOf func(string) string, take func(*visit, api.PortAnswer) (satisfies bool)) error {
	open := slices.Clone(h.visits)
	err := client.Poll(ctx, 2*lookInterval, client.Within(max(h.Watch, time.Nanosecond), func() (bool, error) {
		status, err := h.session.Status()
		if err != nil {
			return false, err
		}

		var requests sync.WaitGroup
		for i, v := range open {
			requests.Go(func() {
				if take(v, h.fetch(ctx, status, v.target, keyOf)) {
					open[i] = nil
				}
			})
		}
		requests.Wait()

		open = slices.DeleteFunc(open, func(v *visit) bool { return v == nil })
		return len(open) == 0, nil
	}))
	if errors.Is(err, client.ErrTimeout) {
		return ctx.Err()
	}
	return cmp.Or(err, ctx.Err())
}

// measure requests the project's pages from production and from the control. Behind a proxy, a bare request often gets the same
// 301 or 404 whatever the application does, so at least one page must really work.
func (h *rehearsal) measure(ctx context.Context) error {
	targets, err := h.findTargets()
	if err != nil {
		return err
	}
	for _, t := range targets {
		h.visits = append(h.visits, &visit{target: t})
	}

	inProduction := func(key string) string { return key }
	err = h.ask(ctx, inProduction, func(v *visit, a api.PortAnswer) bool { v.production = a; return a.Works() })
	if err != nil {
		return err
	}
	err = h.ask(ctx, h.keyOf, func(v *visit, a api.PortAnswer) bool { v.control = a; return isAsGood(a, v.production) })
	if err != nil {
		return err
	}

	for _, v := range h.visits {
		h.app.Talk("%s: %v answers %s in production, and %s in the copy", client.NameOf(v.key), v, describe(v.production), describe(v.control))
		h.Requests = append(h.Requests, Request{Workload: client.NameOf(v.key), URL: v.String(), Production: v.production.Status, Control: v.control.Status})
	}

	isTelling := func(v *visit) bool { return isSuccess(v.production) && isSuccess(v.control) }
	if len(h.visits) > 0 && !slices.ContainsFunc(h.visits, isTelling) {
		return exit.Errorf(exit.Failed, "no request to %s succeeds both in production and in the copy, so a rehearsal would notice no broken page\n"+
			"  Name a page that works without a login, with --url SERVICE=URL.", h.Project)
	}
	return nil
}

func describe(a api.PortAnswer) string {
	if a.Status <= api.StatusNotHTTP {
		return "nothing"
	}
	return strconv.Itoa(a.Status)
}

// judge watches the updated copy, and repeats the requests. A migration that dies halfway can restart and look well, so any
// restart fails.
func (h *rehearsal) judge(ctx context.Context) error {
	status, err := h.session.Status()
	if err != nil {
		return err
	}

	// A service that keeps its image may have exited while its database was away.
	excused := map[string]int{}
	for _, key := range h.keys() {
		if w := client.FindWorkload(status, h.keyOf(key)); w != nil && !h.isUpdated(key) {
			excused[key] = restartsOf(w)
		}
	}

	end := time.Now().Add(h.Watch)
	err = client.Poll(ctx, lookInterval, func() (bool, error) { return time.Now().After(end), h.checkRestarts(excused) })
	if err != nil {
		return err
	}

	err = h.ask(ctx, h.keyOf, func(v *visit, a api.PortAnswer) bool { v.updated = a; return isAsGood(a, v.control) })
	if err := cmp.Or(err, h.checkRestarts(excused)); err != nil {
		return err
	}

	for i, v := range h.visits {
		h.Requests[i].Updated = &v.updated.Status
		if !isAsGood(v.updated, v.control) && err == nil {
			err = &failure{key: v.key, cause: fmt.Sprintf("%s answers %s for %v, but answered %s with the old images",
				client.NameOf(v.key), describe(v.updated), v, describe(v.control))}
		}
	}
	return err
}

// checkRestarts fails if a container of the copy has exited more often than is excused, by its original's key.
func (h *rehearsal) checkRestarts(excused map[string]int) error {
	status, err := h.session.Status()
	if err != nil {
		return err
	}

	for _, key := range h.keys() {
		w := client.FindWorkload(status, h.keyOf(key))
		if w == nil {
			continue
		}

		hasEnded := w.State == api.WorkloadEnded && client.FindWorkload(h.history.Status, key).State != api.WorkloadEnded
		if restartsOf(w) > excused[key] || w.State == api.WorkloadFailed || hasEnded {
			return &failure{key: key, cause: client.NameOf(key) + " has exited"}
		}
	}
	return nil
}

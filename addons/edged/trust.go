package edged

import (
	"net/http"
	"net/netip"
	"slices"

	"colloid.net/addons/edged/server"
	"colloid.net/internal/notice"
	"colloid.net/internal/policyfile/edge"
	"colloid.net/ipc/clusternet"
)

// cloudflareRanges are the addresses from which Cloudflare's proxies connect; see https://www.cloudflare.com/ips/.
var cloudflareRanges = []netip.Prefix{
	netip.MustParsePrefix("103.21.244.0/22"),
	netip.MustParsePrefix("103.22.200.0/22"),
	netip.MustParsePrefix("103.31.4.0/22"),
	netip.MustParsePrefix("104.16.0.0/13"),
	netip.MustParsePrefix("104.24.0.0/14"),
	netip.MustParsePrefix("108.162.192.0/18"),
	netip.MustParsePrefix("131.0.72.0/22"),
	netip.MustParsePrefix("141.101.64.0/18"),
	netip.MustParsePrefix("162.158.0.0/15"),
	netip.MustParsePrefix("172.64.0.0/13"),
	netip.MustParsePrefix("173.245.48.0/20"),
	netip.MustParsePrefix("188.114.96.0/20"),
	netip.MustParsePrefix("190.93.240.0/20"),
	netip.MustParsePrefix("197.234.240.0/22"),
	netip.MustParsePrefix("198.41.128.0/17"),
	netip.MustParsePrefix("2400:cb00::/32"),
	netip.MustParsePrefix("2405:8100::/32"),
	netip.MustParsePrefix("2405:b500::/32"),
	netip.MustParsePrefix("2606:4700::/32"),
	netip.MustParsePrefix("2803:f800::/32"),
	netip.MustParsePrefix("2a06:98c0::/29"),
	netip.MustParsePrefix("2c0f:f248::/32"),
}

func isCloudflare(address netip.Addr) bool {
	return slices.ContainsFunc(cloudflareRanges, func(p netip.Prefix) bool { return p.Contains(address) })
}

const tunnelHint = "To trust a tunnel, name its workload with `colloid cluster policy add edged 'trusted_proxies workload=NAME'`."

// trustedProxies decides which senders may state a client's address. It is immutable.
type trustedProxies struct {
	containers clusternet.Containers
	prefixes   []netip.Prefix
	cloudflare bool
	tunnels    []netip.Addr
}

// newTrustedProxies combines host policy with the addresses of the containers that the policy names.
func newTrustedProxies(p edge.Policy, containers clusternet.Containers, tunnels []netip.Addr, notices *notice.Board) *trustedProxies {
	t := &trustedProxies{containers: containers, cloudflare: p.TrustsCloudflare}
	if len(p.TrustedWorkloads) > 0 {
		t.tunnels = tunnels
	}

	for _, prefix := range p.TrustedProxies {
		if prefix.Masked() == containers.IPv4 || prefix.Masked() == containers.IPv6 {
			notices.Post("trusted_proxies "+prefix.String()+" is refused, because every container could then forge a client's address",
				"Remove that prefix. "+tunnelHint)
			continue
		}
		t.prefixes = append(t.prefixes, prefix)
	}

	return t
}

func (t *trustedProxies) trustOf(sender netip.Addr) server.Trust {
	isTunnel := t.containers.Contains(sender) && slices.Contains(t.tunnels, sender)
	switch {
	case isTunnel, t.cloudflare && isCloudflare(sender):
		return server.Outermost
	case t.containers.Admits(t.prefixes, sender):
		return server.Balancer
	}
	return server.Untrusted
}

// warnOfCloudflare posts a notice if a request has come through Cloudflare's proxy or tunnel without being trusted.
func (t *trustedProxies) warnOfCloudflare(r *http.Request, notices *notice.Board) {
	if r.Header["Cf-Ray"] == nil {
		return
	}

	const effect = ", so sites do not see their visitors' addresses, and may redirect in a loop"
	switch sender := server.AddressOf(r.RemoteAddr); {
	case t.trustOf(sender) != server.Untrusted:
	case isCloudflare(sender) && len(t.tunnels) == 0: // the visitor of a tunnel can be a program that runs at Cloudflare
		notices.Post("requests come through Cloudflare, which is not a trusted proxy"+effect,
			"If you use Cloudflare, run `colloid cluster policy add edged 'trusted_proxies cloudflare'`.")
	case t.containers.Contains(sender):
		notices.Post("requests come through a Cloudflare tunnel that is not a trusted proxy"+effect, tunnelHint)
	}
}

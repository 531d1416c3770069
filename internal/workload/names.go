package workload

import (
	"net/netip"
	"strings"

	"colloid.net/internal/workload/syntax"
)

// HostGateway stands for the host's address on the container network, in Container.ExtraHosts.
const HostGateway = "host-gateway"

// Limits of the keys for name resolution.
const (
	NameServersMax   = 8
	SearchDomainsMax = 16
	ExtraHostsMax    = 1024
)

func readDNS(r *blockReader, s *syntax.Statement) { r.spec.Container.DNS = texts(s.Arguments) }

func readDNSSearch(r *blockReader, s *syntax.Statement) {
	r.spec.Container.DNSSearch = texts(s.Arguments)
}

func readDNSOptions(r *blockReader, s *syntax.Statement) {
	r.spec.Container.DNSOptions = texts(s.Arguments)
}

func readDomainName(r *blockReader, s *syntax.Statement) {
	r.spec.Container.DomainName = s.Arguments[0].Text
}

func readExtraHost(r *blockReader, s *syntax.Statement) {
	r.place(s)
	r.spec.Container.ExtraHosts = append(r.spec.Container.ExtraHosts, s.Arguments[0].Text+"="+s.Arguments[1].Text)
}

// NameServers returns the addresses in DNS.
func (c *Container) NameServers() (list []netip.Addr) {
	for _, text := range c.DNS {
		if address, err := netip.ParseAddr(text); err == nil {
			list = append(list, address.Unmap())
		}
	}
	return list
}

func (c *Container) nameLines(w *lineWriter) {
	w.putIf(len(c.DNS) > 0, "dns", c.DNS...)
	w.putIf(len(c.DNSSearch) > 0, "dns_search", c.DNSSearch...)
	w.putIf(len(c.DNSOptions) > 0, "dns_options", c.DNSOptions...)
	w.putIf(c.DomainName != "", "domainname", c.DomainName)
	for _, host := range c.ExtraHosts {
		name, address, _ := strings.Cut(host, "=")
		w.put("extra_host", name, address)
	}
}

func validDomain(name string) bool { return len(name) <= 253 && validToken(name, ".-") }

func validAddress(text string) bool {
	address, err := netip.ParseAddr(text)
	return err == nil && address.Zone() == ""
}

func (c *Container) checkNames(l *problems) {
	l.need(len(c.DNS) <= NameServersMax, "dns", "%d servers, expected at most %d", len(c.DNS), NameServersMax)
	for _, text := range c.DNS {
		address, _ := netip.ParseAddr(text)
		l.need(validAddress(text) && !address.Unmap().IsUnspecified(), "dns", "invalid server %q, expected an IP address", text)
	}

	l.need(len(c.DNSSearch) <= SearchDomainsMax, "dns_search", "%d domains, expected at most %d", len(c.DNSSearch),
		SearchDomainsMax)
	for _, domain := range c.DNSSearch {
		l.need(domain == "." || validDomain(domain), "dns_search", "invalid domain %q, expected a name such as example.com", domain)
	}

	for _, option := range c.DNSOptions {
		l.need(validToken(option, "-:"), "dns_options", "invalid option %q, expected one such as ndots:2", option)
	}

	validName := len(c.DomainName) <= 64 && validDomain(c.DomainName)
	l.need(c.DomainName == "" || validName, "domainname", "invalid name %q, expected at most 64 letters, digits, dots and hyphens",
		c.DomainName)

	l.need(len(c.ExtraHosts) <= ExtraHostsMax, "extra_host", "%d names, expected at most %d", len(c.ExtraHosts), ExtraHostsMax)
	for i, host := range c.ExtraHosts {
		name, address, _ := strings.Cut(host, "=")
		isAddress := address == HostGateway || validAddress(address)
		if !validDomain(name) || !isAddress {
			l.add("extra_host", i, "invalid entry %q, expected a host name and an IP address or %s", host, HostGateway)
		}
	}
}

package certs

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/mholt/acmez/v3/acme"
	"github.com/miekg/dns"

	"colloid.net/edged/policy"
)

// dnsSolver answers DNS-01 challenges with dynamic updates (RFC 2136). It implements acmez.Solver and acmez.Waiter.
type dnsSolver policy.DNS

func (d dnsSolver) Present(ctx context.Context, challenge acme.Challenge) error {
	return d.update(ctx, challenge, (*dns.Msg).Insert)
}

func (d dnsSolver) CleanUp(ctx context.Context, challenge acme.Challenge) error {
	return d.update(context.WithoutCancel(ctx), challenge, (*dns.Msg).Remove)
}

// Wait gives the record time to reach the secondary servers.
func (d dnsSolver) Wait(ctx context.Context, _ acme.Challenge) error {
	select {
	case <-ctx.Done():
	case <-time.After(d.Delay):
	}
	return ctx.Err()
}

func (d dnsSolver) update(ctx context.Context, challenge acme.Challenge, change func(*dns.Msg, []dns.RR)) error {
	name, key := dns.Fqdn(challenge.DNS01TXTRecordName()), dns.CanonicalName(d.KeyName)
	client := dns.Client{Net: "tcp", Timeout: 15 * time.Second, TsigSecret: map[string]string{key: d.Secret}}
	// An authoritative server names the zone even if the name does not exist (RFC 2308).
	reply, _, err := client.ExchangeContext(ctx, new(dns.Msg).SetQuestion(name, dns.TypeSOA), d.Server)
	if err != nil {
		return fmt.Errorf("find the zone of %s: %w", name, err)
	}
	records := slices.Concat(reply.Answer, reply.Ns)
	soa := slices.IndexFunc(records, func(r dns.RR) bool { return r.Header().Rrtype == dns.TypeSOA })
	if soa < 0 {
		return fmt.Errorf("%s has no zone for %s; name the zone's primary server in acme_dns", d.Server, name)
	}
	request := new(dns.Msg).SetUpdate(records[soa].Header().Name)
	change(request, []dns.RR{&dns.TXT{
		Hdr: dns.RR_Header{Name: name, Rrtype: dns.TypeTXT, Class: dns.ClassINET, Ttl: 10},
		Txt: []string{challenge.DNS01KeyAuthorization()},
	}})
	request.SetTsig(key, dns.Fqdn(d.Algorithm), 300, time.Now().Unix())
	if reply, _, err = client.ExchangeContext(ctx, request, d.Server); reply != nil && reply.Rcode != dns.RcodeSuccess {
		return fmt.Errorf("%s refused to update %s (%s); check the key in acme_dns", d.Server, name,
			dns.RcodeToString[reply.Rcode])
	}
	return err
}

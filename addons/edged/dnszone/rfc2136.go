package dnszone

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/libdns/libdns"
	"github.com/miekg/dns"

	"colloid.net/internal/policyfile/edge"
)

const (
	exchangeTimeout = 10 * time.Second
	tsigFudge       = 300 // seconds; the value that RFC 8945 recommends
)

// rfc2136 is a libdns provider for a primary server that accepts dynamic updates with TSIG (RFC 8945).
type rfc2136 edge.DNS

func (p rfc2136) AppendRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, p.update(ctx, zone, records, (*dns.Msg).Insert)
}

func (p rfc2136) DeleteRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, p.update(ctx, zone, records, (*dns.Msg).Remove)
}

// SetRecords removes the records and adds them again in one transaction. A record that another edge has added meanwhile stays.
func (p rfc2136) SetRecords(ctx context.Context, zone string, records []libdns.Record) ([]libdns.Record, error) {
	return records, p.update(ctx, zone, records, func(request *dns.Msg, parsed []dns.RR) {
		for _, rr := range parsed {
			request.Remove([]dns.RR{dns.Copy(rr)}) // Remove changes its argument
		}
		request.Insert(parsed)
	})
}

func (p rfc2136) update(ctx context.Context, zone string, records []libdns.Record, change func(*dns.Msg, []dns.RR)) error {
	var all []dns.RR
	for _, record := range records {
		rr := record.RR()
		data := rr.Data
		if rr.Type == "TXT" {
			data = `"` + data + `"`
		}

		parsed, err := dns.NewRR(fmt.Sprintf("%s %d IN %s %s", libdns.AbsoluteName(rr.Name, zone), rr.TTL/time.Second, rr.Type, data))
		if err != nil {
			return err
		}

		all = append(all, parsed)
	}

	request := new(dns.Msg).SetUpdate(zone)
	change(request, all)
	_, err := p.exchange(ctx, request)
	return err
}

// recordsOf uses queries, because a key that may update a zone often may not transfer it.
func (p rfc2136) recordsOf(ctx context.Context, zone string, names []string) ([]libdns.Record, error) {
	var records []libdns.Record
	for _, name := range names {
		// A query for a name without records would be answered from a wildcard. A prerequisite is not (RFC 2136, 1.1.3).
		probe := new(dns.Msg).SetUpdate(zone)
		probe.NameUsed([]dns.RR{&dns.ANY{Hdr: dns.RR_Header{Name: name + "."}}})
		if reply, err := p.exchange(ctx, probe); err != nil {
			return nil, err
		} else if reply.Rcode == dns.RcodeNameError {
			continue
		}

		for _, kind := range []uint16{dns.TypeA, dns.TypeAAAA, dns.TypeTXT} {
			reply, err := p.exchange(ctx, new(dns.Msg).SetQuestion(name+".", kind))
			if err != nil {
				return nil, err
			}

			for _, answer := range reply.Answer {
				header := answer.Header()
				records = append(records, libdns.RR{
					Name: libdns.RelativeName(header.Name, zone), Type: dns.TypeToString[header.Rrtype],
					TTL:  time.Duration(header.Ttl) * time.Second,
					Data: strings.Trim(strings.TrimPrefix(answer.String(), header.String()), `"`),
				})
			}
		}
	}

	return records, nil
}

func (p rfc2136) exchange(ctx context.Context, request *dns.Msg) (*dns.Msg, error) {
	key := dns.CanonicalName(p.KeyName)
	request.SetTsig(key, dns.Fqdn(p.Algorithm), tsigFudge, time.Now().Unix())
	client := dns.Client{Net: "tcp", Timeout: exchangeTimeout, TsigSecret: map[string]string{key: p.Secret}}
	reply, _, err := client.ExchangeContext(ctx, request, p.Server)
	if reply != nil && reply.Rcode != dns.RcodeSuccess && reply.Rcode != dns.RcodeNameError {
		return nil, fmt.Errorf("%s refused it (%s); check the key in dns_provider, and that the server is the zone's primary",
			p.Server, dns.RcodeToString[reply.Rcode])
	}

	return reply, err
}

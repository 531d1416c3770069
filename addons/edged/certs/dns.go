package certs

import (
	"context"
	"time"

	"github.com/mholt/acmez/v3/acme"

	"colloid.net/addons/edged/dnszone"
)

// dnsSolver answers DNS-01 challenges. It implements acmez.Solver and acmez.Waiter.
type dnsSolver struct {
	zones *dnszone.Client
	delay time.Duration
}

func challengeRecord(challenge acme.Challenge) dnszone.Record {
	return dnszone.Record{Name: challenge.DNS01TXTRecordName(), Type: "TXT", Data: challenge.DNS01KeyAuthorization()}
}

func (d dnsSolver) Present(ctx context.Context, challenge acme.Challenge) error {
	return d.zones.Add(ctx, challengeRecord(challenge))
}

func (d dnsSolver) CleanUp(ctx context.Context, challenge acme.Challenge) error {
	return d.zones.Remove(context.WithoutCancel(ctx), challengeRecord(challenge))
}

// Wait gives the record time to reach all of the zone's servers.
func (d dnsSolver) Wait(ctx context.Context, _ acme.Challenge) error {
	select {
	case <-ctx.Done():
	case <-time.After(d.delay):
	}
	return ctx.Err()
}

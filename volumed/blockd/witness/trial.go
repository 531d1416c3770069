package witness

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"

	"colloid.net/volumed/blockd/replica"
)

const (
	trialTickets   = 16
	trialClaimants = 3 // on each host
)

// Trial tests a witness before the hosts rely on it. One host calls Begin, then all hosts call Race at the same time, and one
// calls End. The witness is sound only if each ticket has had exactly one winner.
type Trial struct {
	Client *Client
	First  uint64 // a random number, which names the first ticket
}

// Begin issues the tickets.
func (t Trial) Begin(ctx context.Context) error { return t.each(ctx, t.Client.Issue) }

// End deletes the tickets.
func (t Trial) End(ctx context.Context) error { return t.each(ctx, t.Client.remove) }

// Race claims each ticket several times at once, and returns the number of winners for each. A refusal takes fewer requests than
// a win, so a host that starts late catches up, and then competes for the same tickets as the others.
func (t Trial) Race(ctx context.Context) (winners []int, err error) {
	// A host that wins nothing must still show that it can write.
	if err := t.Client.checkCondition(ctx, t.First); err != nil {
		return nil, err
	}

	err = t.each(ctx, func(ctx context.Context, number uint64) error {
		count, err := t.raceFor(ctx, number)
		winners = append(winners, count)
		return err
	})
	return winners, err
}

func (t Trial) raceFor(ctx context.Context, number uint64) (winners int, failure error) {
	var results [trialClaimants]error
	var claims sync.WaitGroup
	for i := range results {
		claims.Go(func() { results[i] = t.Client.Claim(ctx, number, rand.Uint64()) })
	}
	claims.Wait()

	for _, err := range results {
		switch {
		case err == nil:
			winners++
		case errors.Is(err, replica.ErrMissing):
			failure = errors.New("an object that was just written is missing")
		case !errors.Is(err, replica.ErrRefused):
			failure = cmp.Or(failure, err)
		}
	}
	return winners, failure
}

func (t Trial) each(ctx context.Context, request func(context.Context, uint64) error) error {
	for i := range uint64(trialTickets) {
		if err := request(ctx, t.First+i); err != nil {
			return err
		}
	}
	return nil
}

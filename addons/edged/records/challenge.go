package records

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"colloid.net/addons/edged/dnszone"
)

// An edge that reaches exactly half of the cells, as one of two does, cannot tell whether the other half is dead or only
// cut off from it. It asks through the zone: it writes a TXT record that challenges the silent edge, which removes that
// record if it is alive. An edge that leaves a challenge unanswered is not changing the zone, so withdrawing it cannot
// start a fight.
const (
	// tiePollInterval is how often an edge reads the zone while it reaches exactly half of the cells.
	tiePollInterval = 3 * time.Second
	// challengeTimeout allows for several polls, and for the other edge noticing the split later.
	challengeTimeout = 12 * time.Second
)

// rival is an edge that this one cannot reach, and that would answer a challenge.
type rival struct {
	cell      string
	addresses []netip.Addr
}

func challengeName(zone string) string { return "_colloid-check." + zone }

func challenge(zone, cluster, from, to string) dnszone.Record {
	return dnszone.Record{Name: challengeName(zone), Type: "TXT", Data: "cluster=" + cluster + " from=" + from + " to=" + to}
}

// challenges holds the time since which each of this edge's challenges has been in the zone.
type challenges map[dnszone.Record]time.Time

// arbitrate answers the challenges to this edge and makes its own. It returns the addresses of the rivals that may still
// be alive. found is the content of the zone at readAt.
func (p *pass) arbitrate(ctx context.Context, zone string, found []dnszone.Record, readAt time.Time) (spared []netip.Addr, err error) {
	g := p.goal
	changes := g.answerChallenges(zone, found)
	for _, r := range g.rivals {
		own := challenge(zone, g.cluster, g.self, r.cell)
		theirs := challenge(zone, g.cluster, r.cell, g.self)
		switch {
		case !slices.Contains(found, own):
			// The rival has answered by removing the challenge, or has had none yet. Its time starts once the record is
			// seen.
			delete(p.challenges, own)
			changes = append(changes, addition(own))
		case p.challenges[own].IsZero():
			p.challenges[own] = readAt // the record is seen for the first time
		case slices.Contains(found, theirs):
			// The rival was alive after this edge last answered it, so its time starts again.
			p.challenges[own] = readAt
		}

		since, isOpen := p.challenges[own]
		hasTimedOut := isOpen && readAt.Sub(since) >= challengeTimeout
		if !hasTimedOut {
			spared = append(spared, r.addresses...)
		}
	}

	return spared, p.apply(ctx, changes)
}

// answerChallenges returns the removals that show this edge to be alive. An edge that reaches a majority removes all
// challenges of its cluster, because they are left over from a split.
func (g goal) answerChallenges(zone string, found []dnszone.Record) (changes []change) {
	for _, record := range found {
		isChallenge := record.Name == challengeName(zone) && strings.HasPrefix(record.Data, "cluster="+g.cluster+" ")
		isToSelf := strings.HasSuffix(record.Data, " to="+g.self)
		if isChallenge && (isToSelf || !g.isTied) {
			changes = append(changes, removal(record))
		}
	}
	return changes
}

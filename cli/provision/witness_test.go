package provision

import (
	"testing"

	"colloid.net/ipc/api"
)

func TestARaceNeedsOneWinnerForEachTicket(t *testing.T) {
	for other, isSound := range map[string]bool{"[0,1]": true, "[1,1]": false, "[0,2]": false, "[0,0]": false, "[]": false, "": false} {
		if err := judgeRace([]string{"[1,0]", other}); (err == nil) != isSound {
			t.Errorf("[1,0] and %s: got %v", other, err)
		}
	}
}

func FuzzJudgeRace(f *testing.F) {
	f.Add("[-1]")
	f.Fuzz(func(t *testing.T, report string) {
		if judgeRace([]string{"[2]", report}) == nil {
			t.Error("one host's report has hidden the two winners of another")
		}
	})
}

func TestAChangeOfTheWitnessWaitsForEachPair(t *testing.T) {
	for name, change := range map[string]func(*api.VolumeStatus){
		"":                  func(*api.VolumeStatus) {},
		"an old ticket":     func(v *api.VolumeStatus) { v.Witness = "old" },
		"an unsaved ticket": func(v *api.VolumeStatus) { v.State = api.VolumeDegraded },
		"a denied spare":    func(v *api.VolumeStatus) { v.Replicas[1].CastingVote = false },
	} {
		ready := api.VolumeReplica{Voter: true, Current: true, CastingVote: true}
		pair := api.VolumeStatus{Witness: "new", State: api.VolumeOK, Replicas: []api.VolumeReplica{ready, ready}}
		lone := api.VolumeStatus{Replicas: []api.VolumeReplica{ready}}
		change(&pair)

		status := &api.Status{Witness: &api.Witness{ID: "new"}, Volumes: []api.VolumeStatus{pair, lone}}
		if pending := pendingForWitness(status, "new"); (len(pending) == 0) != (name == "") {
			t.Errorf("with %q, it waits for %q", name, pending)
		}
	}
}

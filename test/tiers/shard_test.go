package main

import (
	"slices"
	"testing"
)

func TestEachTestBelongsToOneShard(t *testing.T) {
	names := []string{"A", "B", "C", "A", "D", "E", "B", "F"}
	for _, name := range names {
		runs := 0
		for number := 1; number <= 4; number++ {
			if s := (shard{number, 4}); !slices.Contains(s.others(names), name) {
				runs++
			}
		}

		if runs != 1 {
			t.Errorf("%s runs in %d shards", name, runs)
		}
	}
}

func TestAShardMustExist(t *testing.T) {
	for text, want := range map[string]bool{"": true, "1/1": true, "4/4": true, "0/4": false, "5/4": false, "2": false, "1/4x": false} {
		if err := new(shard).Set(text); (err == nil) != want {
			t.Errorf("%q: %v", text, err)
		}
	}
}

package accept

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestParse(t *testing.T) {
	known := slices.Sorted(maps.Keys(Rules))
	for text, want := range map[string]Set{
		"firewall,docker-user":          {{Firewall, ""}, {DockerUser, ""}},
		"firewall=80/tcp,no-backup":     {{Firewall, "80/tcp"}, {NoBackup, ""}},
		"stop-proxy,stop=a-b":           {{Stop, "proxy"}, {Stop, "a-b"}},
		"stale-directory=/a,b=c,stop-x": {{StaleDirectory, "/a,b=c"}, {Stop, "x"}},
		"firewall=80/tcp,no-bakup":      nil,
		"stale-directory=":              nil,
		"no-backup=shop":                nil,
		"stop":                          nil,
		"stop-":                         nil,
		"":                              nil,
	} {
		got, err := Parse(text, known)
		if !slices.Equal(got, want) || (err == nil) != (want != nil) {
			t.Errorf("%q gives %v and the error %v, want %v", text, got, err, want)
		}
	}
}

func TestAnObjectLiftsOnlyItsOwnRefusal(t *testing.T) {
	all := []Refusal{{Kind: NewVolume, Object: "a"}, {Kind: NewVolume, Object: "b"}, {Kind: DropVolume, Object: "c"}, {Object: "d"}}
	for text, want := range map[string]string{"new-volume=a": "bcd", "new-volume": "cd", "drop-volume": "abcd", "drop-volume=c": "abd"} {
		accepted, _ := Parse(text, []Kind{NewVolume, DropVolume})

		var got strings.Builder
		for _, r := range accepted.Standing(all) {
			got.WriteString(r.Object)
		}
		if got.String() != want {
			t.Errorf("--accept %s leaves %q, want %q", text, &got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("stale-directory=/a,b,stop-x")
	f.Fuzz(func(t *testing.T, text string) {
		choices, _ := Parse(text, slices.Sorted(maps.Keys(Rules)))
		for _, choice := range choices {
			if choice.Kind.Rule() == (Rule{}) {
				t.Errorf("%q gives the unknown kind %q", text, choice.Kind)
			}
		}
	})
}

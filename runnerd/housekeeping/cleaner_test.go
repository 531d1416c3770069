package housekeeping

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"colloid.net/ipc/runnerpb"
	"colloid.net/runnerd/image"
)

func TestRemovableImages(t *testing.T) {
	const needed, history, unused = runnerpb.ImageUse_IMAGE_NEEDED, runnerpb.ImageUse_IMAGE_IN_HISTORY, runnerpb.ImageUse_IMAGE_UNUSED
	now := time.Now()
	var images []image.Image
	var uses []runnerpb.ImageUse

	// Architecture identifies an image in the result.
	add := func(label string, hoursOld int, use runnerpb.ImageUse, i image.Image) {
		i.Architecture = label
		i.StoredAt = now.Add(-time.Duration(hoursOld) * time.Hour)
		i.LoadedAt = i.StoredAt
		images = append(images, i)
		uses = append(uses, use)
	}

	loaded := func(names ...string) image.Image { return image.Image{Loaded: true, Layers: 1, References: names} }
	add("needed", 99, needed, image.Image{})
	add("unknown-use", 99, 7, image.Image{})
	add("mounted", 99, unused, image.Image{Users: 1})
	add("history", 99, history, image.Image{})
	add("loaded-module", 99, unused, image.Image{Loaded: true})
	add("only-version", 99, unused, loaded("localhost/tool:1"))
	add("two-names", 99, unused, loaded("localhost/web:0", "localhost/base:1"))
	add("lost-its-name", 98, unused, image.Image{Loaded: true, Replaced: true})
	add("never-named", 98, unused, loaded())
	add("just-pushed", 0, unused, loaded("localhost/app:api"))
	add("pushed-next", -1, unused, loaded("localhost/app:worker"))
	add("old-tag", 97, unused, loaded("localhost/web:1"))
	add("pulled", 96, unused, image.Image{})
	add("recent-tag", 20, unused, loaded("localhost/web:2"))
	add("newest-tag", 19, unused, loaded("localhost/web:3"))

	for i := range spareImages {
		add(fmt.Sprint("spare", i), 10-i, unused, image.Image{})
	}

	var got []string
	for _, one := range removable(images, uses, now) {
		if one.onlyForSpace {
			one.Architecture += "?"
		}
		got = append(got, one.Architecture)
	}

	const want = "lost-its-name old-tag pulled recent-tag? spare0? spare1? spare2? spare3? spare4? history?"
	if strings.Join(got, " ") != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestAnImageThatCannotFitRemovesNothing(t *testing.T) {
	candidates := []candidate{{Size: 5}, {Size: 5}}
	for wanted, want := range map[uint64]uint64{12: 12, 20: 20, 30: 0} {
		if got := spaceToFree(wanted, 10, candidates); got != want {
			t.Errorf("for an image of %d: frees %d, want %d", wanted, got, want)
		}
	}
}

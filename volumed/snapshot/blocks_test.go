package snapshot

import (
	"testing"

	"colloid.net/volumed/cas"
	"colloid.net/volumed/holder"
)

func TestACachedChunkIsReusedOnlyFromTheSameBlocksAndVersions(t *testing.T) {
	const size = 8192
	for name, test := range map[string]struct {
		change func(*mappedFile)
		want   bool
	}{
		"a write elsewhere":       {func(f *mappedFile) { f.cache.versions.Extents[2]++ }, true},
		"a write to its start":    {func(f *mappedFile) { f.cache.versions.Extents[0]++ }, false},
		"a write to its end":      {func(f *mappedFile) { f.cache.versions.Extents[1]++ }, false},
		"another epoch":           {func(f *mappedFile) { f.cache.versions.Epoch++ }, false},
		"too few versions":        {func(f *mappedFile) { f.cache.versions.Extents = nil }, false},
		"other blocks":            {func(f *mappedFile) { f.mappings[0].physical += 512 }, false},
		"zeroed without a write":  {func(f *mappedFile) { f.mappings[0].flags = fiemapUnwritten }, false},
		"a hole":                  {func(f *mappedFile) { f.mappings[0].length /= 2 }, false},
		"blocks of another kind":  {func(f *mappedFile) { f.mappings[0].flags = 0x2 }, false},
		"no answer of the kernel": {func(f *mappedFile) { f.mappings = nil }, false},
	} {
		f := &mappedFile{cache: NewBlockCache(&holder.Versions{Extents: []uint64{5, 6, 7}}, nil)}
		f.mappings = []mapping{{physical: holder.ExtentSize - size/2, length: size}}
		c := cachedChunk{length: size}
		c.place = f.placeOf(c, size)

		test.change(f)
		if got := f.isUnchanged(c, size); got != test.want {
			t.Errorf("%s: reused is %v", name, got)
		}
		if f.isUnchanged(c, size-1) {
			t.Errorf("%s: reused beyond the end of the file", name)
		}
	}
}

func TestAChunkOfAnUnknownVersionIsNeverReused(t *testing.T) {
	f := &mappedFile{cache: NewBlockCache(&holder.Versions{Extents: []uint64{holder.UnknownVersion}}, nil)}
	f.mappings = []mapping{{length: 4096}}
	c := cachedChunk{length: 1}
	c.place = f.placeOf(c, 1)
	if f.isUnchanged(c, 1) {
		t.Fatal("it was reused")
	}
}

// A damaged cache returns the right chunk or none.
func FuzzBlockCache(f *testing.F) {
	want := cachedChunk{inode: 12, offset: 5, length: 9, hash: cas.Sum(nil), place: place{1}}
	f.Add(uint8(0), uint8(0), uint8(0))
	f.Add(uint8(30), uint8(1), uint8(0))
	f.Add(uint8(0), uint8(0), uint8(90))

	f.Fuzz(func(t *testing.T, at, flip, cut uint8) {
		saved := (&BlockCache{next: []cachedChunk{want}}).Encode()
		saved[int(at)%len(saved)] ^= flip
		saved = saved[:max(0, len(saved)-int(cut))]

		got, ok := NewBlockCache(nil, saved).known.from(want.inode, 0)
		if isIntact := flip == 0 && cut == 0; ok != isIntact || (ok && got != want) {
			t.Fatalf("got %+v, %v", got, ok)
		}
	})
}

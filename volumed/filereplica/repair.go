package filereplica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"os"
	"slices"
	"strings"

	"colloid.net/internal/ratelog"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// namedMax is the number of files that a DamageError names.
const namedMax = 50

// Verify reads every chunk, which quarantines the corrupt ones.
func (r *Replica) Verify(ctx context.Context) error {
	buffer := new(cas.Buffer)
	return r.Store.Each(func(h cas.Hash) error {
		data, err := r.Store.Get(h, buffer)
		r.advance(len(data))
		if err != nil && !errors.Is(err, cas.ErrMissing) {
			return err
		}
		return ctx.Err()
	})
}

// DamageError names the files that no reachable replica could repair.
type DamageError struct {
	Files []string
	Head  bool // the newest snapshot is affected
}

// Error implements error.
func (e *DamageError) Error() string {
	text := "unrecoverable: " + strings.Join(e.Files[:min(len(e.Files), namedMax)], ", ")
	if len(e.Files) > namedMax {
		text += fmt.Sprintf(" and %d more", len(e.Files)-namedMax)
	}
	return text
}

// Repair replaces missing chunks from peers. It returns a *DamageError if some are still missing afterwards.
func (r *Replica) Repair(peers iter.Seq[Peer]) error {
	for _, s := range r.snapshots {
		path := r.path("snapshots", s.ID.String())
		if raw, _ := os.ReadFile(path); !bytes.Equal(raw, s.Raw) {
			if err := disk.WriteFile(path, s.Raw); err != nil {
				return err
			}
			r.Note("repaired the header of snapshot %.12s", s.ID)
		}
	}

	wanted, damage := r.damage()
	if len(wanted) == 0 {
		return nil
	}

	r.scanner.Forget() // the next snapshot restores the chunks that the live directory still has
	for peer := range peers {
		for { // a repaired manifest can reveal more damage
			repaired, err := r.repairFrom(peer, wanted)
			if err != nil {
				ratelog.Warn("cannot repair chunks from a peer", "volume", peer.Group, "cell", fmt.Sprintf("%016x", peer.Cell), "error", err)
				break
			}
			if repaired == 0 {
				break
			}

			r.Note("repaired %d corrupt or missing chunks from %016x, including %s", repaired, peer.Cell,
				damage.Files[0])
			wanted, damage = r.damage()
			if len(wanted) == 0 {
				return nil
			}
		}
	}

	r.Note("%v", damage)
	return damage
}

func (r *Replica) damage() (map[cas.Hash]bool, *DamageError) {
	wanted, files, damage := map[cas.Hash]bool{}, map[string]bool{}, &DamageError{}
	for i, s := range r.snapshots {
		check := func(h cas.Hash, path []byte) error {
			if r.Store.Has(h) {
				return nil
			}

			name := fmt.Sprintf("%.200q", path)
			if path == nil {
				name = "the file list"
			}

			wanted[h], files[fmt.Sprintf("%s in snapshot %.12s", name, s.ID)] = true, true
			damage.Head = damage.Head || i == 0
			return nil
		}
		if r.chunks(s, check) != nil {
			_ = r.chunks(s, check) // finds the manifest chunk that the first walk quarantined
		}
	}

	damage.Files = slices.Sorted(maps.Keys(files))
	return wanted, damage
}

// repairFrom compares bucket roots, lists the buckets that differ, and downloads the wanted chunks that the peer has.
func (r *Replica) repairFrom(peer Peer, wanted map[cas.Hash]bool) (repaired int, err error) {
	ours, err := r.Store.Roots()
	if err != nil {
		return 0, err
	}

	theirs, err := peer.call(volumepb.Operation_OPERATION_ROOTS, nil)
	if err != nil {
		return 0, fmt.Errorf("compare the chunks with the peer's: %w", err)
	}
	if len(theirs.Data) != len(ours) {
		return 0, nil
	}

	var listed [cas.Buckets]bool
	offered := map[cas.Hash]bool{}
	for h := range wanted {
		at := int(h[0]) * cas.HashSize
		if listed[h[0]] || cas.Hash(ours[at:]) == cas.Hash(theirs.Data[at:]) {
			continue
		}

		listed[h[0]] = true
		bucket, err := peer.call(volumepb.Operation_OPERATION_BUCKET, h[:1])
		if err != nil {
			return 0, fmt.Errorf("list the peer's chunks: %w", err)
		}

		for raw := range slices.Chunk(bucket.Data, cas.HashSize) {
			if h := cas.HashOf(raw); wanted[h] {
				offered[h] = true
			}
		}
	}

	before := len(offered)
	err = r.download(peer, offered)
	return before - len(offered), err
}

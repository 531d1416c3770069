package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"colloid.net/ipc/api"
	"colloid.net/ipc/blocks"
	"colloid.net/ipc/volumepb"
)

// disk is the disk image of a synchronous volume at one instant.
type disk interface {
	// used returns the blocks outside which the image has only zeros.
	used() blocks.Set
	// changes returns the blocks that may differ from the snapshot with a content, or nil if that snapshot is gone or untrusted.
	changes(content string) (blocks.Set, error)
	// read returns the data of some ranges, which have at most the size of a segment together. It is valid until the next call.
	read(ranges []blocks.Range) ([]byte, error)
	// hash returns the hashes of the segments at some offsets, without transferring their data.
	hash(offsets []int64) ([]checksum, error)
	// lost returns the blocks for which read and hash have taken zeros, because no replica could supply them.
	lost() blocks.Set
	// filesIn returns the first few of the files that use some ranges, and the number of all. It must be the last call.
	filesIn(ranges []blocks.Range) (paths []string, count int, err error)
}

// hashBatch is how many segments one request hashes.
const hashBatch = 16

// reopenMax is how often one request may reconnect, because the volume has moved or a daemon has restarted.
const reopenMax = 2

var (
	errSnapshotGone = errors.New("its snapshot was deleted before the backup had read it, as happens when disk space is short")
	errInvalidReply = errors.New("volumed sent an invalid reply")
)

// remoteDisk implements disk through the volumed of the volume's owner, which it does not trust.
type remoteDisk struct {
	ctx      context.Context
	source   source
	name     string
	snapshot []byte // empty for the present data, which lasts only as long as the stream

	volume *volume
	stream *api.Stream
	conn   *volumepb.Conn

	size    int64
	usedSet blocks.Set
	lostSet blocks.Set
	buffer  []byte
}

// openDisk opens a snapshot of a synchronous volume, or its present data. The caller must close the result.
func (s source) openDisk(ctx context.Context, name string, snapshot []byte) (*remoteDisk, error) {
	d := &remoteDisk{ctx: ctx, source: s, name: name, snapshot: snapshot, lostSet: blocks.Set{}}
	return d, d.persist(func() error { return nil })
}

// withDisk lets work read the state that a backup has captured.
func (s source) withDisk(ctx context.Context, c *capture, work func(disk) error) error {
	d, err := s.openDisk(ctx, c.Name, c.snapshot)
	if err != nil {
		return err
	}
	defer d.close()
	return work(d)
}

func (d *remoteDisk) connect() (err error) {
	d.volume, err = d.source.openVolume(d.ctx, d.name)
	if err != nil {
		return err
	}

	d.stream, err = d.volume.dial()
	if err != nil {
		return err
	}
	d.conn = volumepb.NewConn(d.stream)

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISK, Group: d.name, Synchronous: true, Snapshot: d.snapshot}
	used, reply, err := d.callForBlocks(request)
	switch {
	case err != nil:
		return err
	case !reply.Found:
		return errSnapshotGone
	case !blocks.ValidImageSize(reply.DiskSize):
		return errInvalidReply
	}

	d.size, d.usedSet = reply.DiskSize, used
	return nil
}

func (d *remoteDisk) close() {
	if d.stream != nil {
		d.stream.Close()
	}
	if d.volume != nil {
		d.volume.close()
	}
	d.stream, d.volume = nil, nil
}

// persist runs work with an open stream. A snapshot is the same on every replica, so a long upload survives a failover.
func (d *remoteDisk) persist(work func() error) error {
	for attempt := 0; ; attempt++ {
		var err error
		began := time.Now()
		if d.stream == nil {
			err = d.connect()
		}
		if err == nil {
			err = work()
		}
		if err == nil {
			return nil
		}

		d.close()
		isFinal := len(d.snapshot) == 0 || errors.Is(err, errSnapshotGone) || errors.Is(err, errVolumeRemoved)
		isSlow := time.Since(began) >= servingTimeout // other volumes may be waiting
		if isFinal || isSlow || attempt == reopenMax || d.ctx.Err() != nil {
			return err
		}
		sleep(d.ctx, time.Second)
	}
}

// diskTimeout limits one request, none of which reads more than a few segments or the headers of the undo log.
const diskTimeout = 3 * time.Minute

func (d *remoteDisk) call(request *volumepb.Request, each func(*volumepb.Reply) error) (*volumepb.Reply, error) {
	ctx, cancel := context.WithTimeoutCause(d.ctx, diskTimeout, fmt.Errorf("its owner has not answered for %v", diskTimeout))
	defer cancel()

	stream := d.stream
	defer context.AfterFunc(ctx, func() { stream.Close() })()

	reply, err := d.conn.Call(request, each)
	if err != nil && ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	return reply, explainEOF(err)
}

// callForBlocks sends a request whose replies list ranges in ascending order.
func (d *remoteDisk) callForBlocks(request *volumepb.Request) (blocks.Set, *volumepb.Reply, error) {
	set := blocks.Set{}
	var end int64
	reply, err := d.call(request, func(reply *volumepb.Reply) error {
		for _, r := range blocks.Pairs(reply.Ranges) {
			if !r.Fits(blocks.ImageMax) || r.Offset < end {
				return errInvalidReply
			}
			set.Add(r)
			end = r.End()
		}
		return nil
	})
	return set, reply, err
}

// fetch sends a request whose replies have length bytes of data.
func (d *remoteDisk) fetch(operation volumepb.Operation, ranges []blocks.Range, length int) ([]byte, error) {
	collect := func(reply *volumepb.Reply) error {
		if len(d.buffer)+len(reply.Data) > length {
			return errInvalidReply
		}
		d.buffer = append(d.buffer, reply.Data...)

		for _, r := range blocks.Pairs(reply.Ranges) {
			if !r.Fits(d.size) || r.Length > blocks.SegmentSize {
				return errInvalidReply
			}
			d.lostSet.Add(r)
		}
		return nil
	}

	err := d.persist(func() error {
		d.buffer = d.buffer[:0]
		_, err := d.call(&volumepb.Request{Operation: operation, Ranges: blocks.Flatten(ranges)}, collect)
		if err == nil && len(d.buffer) != length {
			return errInvalidReply
		}
		return err
	})
	return d.buffer, err
}

func (d *remoteDisk) used() blocks.Set { return d.usedSet }
func (d *remoteDisk) lost() blocks.Set { return d.lostSet }

func (d *remoteDisk) filesIn(ranges []blocks.Range) (paths []string, count int, err error) {
	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISK_FILES, Ranges: blocks.Flatten(ranges)}
	_, err = d.call(request, func(reply *volumepb.Reply) error {
		count = int(reply.Total)
		for _, file := range reply.Files[:min(len(reply.Files), lostFilesMax-len(paths))] {
			paths = append(paths, string(file.Path[:min(len(file.Path), lostPathMax)]))
		}
		return nil
	})
	return paths, count, err
}

func (d *remoteDisk) changes(content string) (changed blocks.Set, err error) {
	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISK_CHANGES}
	request.Base, _ = hex.DecodeString(content) // volumed does not find an invalid one

	err = d.persist(func() error {
		set, reply, err := d.callForBlocks(request)
		if err == nil && reply.Found {
			changed = set
		}
		return err
	})
	return changed, err
}

func (d *remoteDisk) read(ranges []blocks.Range) ([]byte, error) {
	var length int64
	for _, r := range ranges {
		length += r.Length
	}
	return d.fetch(volumepb.Operation_OPERATION_DISK_READ, ranges, int(length))
}

func (d *remoteDisk) hash(offsets []int64) (sums []checksum, err error) {
	for batch := range slices.Chunk(offsets, hashBatch) {
		var segments []blocks.Range
		for _, offset := range batch {
			segments = append(segments, blocks.Segment(offset))
		}

		data, err := d.fetch(volumepb.Operation_OPERATION_DISK_HASH, segments, len(batch)*sha256.Size)
		if err != nil {
			return nil, err
		}
		for sum := range slices.Chunk(data, sha256.Size) {
			sums = append(sums, checksum(sum))
		}
	}
	return sums, nil
}

// keep asks the volume to retain this snapshot for a destination, and also the one with a content, which may be empty.
func (d *remoteDisk) keep(destination uint64, content string) error {
	if len(d.snapshot) == 0 {
		return nil
	}

	request := &volumepb.Request{Operation: volumepb.Operation_OPERATION_DISK_KEEP, Destination: destination}
	request.Base, _ = hex.DecodeString(content) // volumed does not find an invalid one
	return d.persist(func() error {
		_, err := d.call(request, nil)
		return err
	})
}

package filesnapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	chunkers "github.com/PlakarKorp/go-cdc-chunkers"
	_ "github.com/PlakarKorp/go-cdc-chunkers/chunkers/fastcdc" // registers the algorithm
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/encoding/protodelim"

	"colloid.net/ipc/fence"
	"colloid.net/ipc/volumepb"
	"colloid.net/volumed/cas"
	"colloid.net/volumed/disk"
)

// ErrSlow reports that the changed files could not be captured before the workload had to resume.
var ErrSlow = errors.New("the pause exceeded the freeze limit: raise freeze=, use btrfs or XFS, or add --stop to an export")

var errChanged = errors.New("the file changed")

// Freezer stops all writers of a tree. The returned context expires when they have to resume. thaw resumes them, and
// returns an error if any may have run in the meantime.
type Freezer func(context.Context) (frozen context.Context, thaw func() error, err error)

// Capture is the content of a tree at one instant.
type Capture struct {
	Manifest     Extents
	Time         time.Time
	Pause        time.Duration // for how long the writers were frozen
	Bytes, Files uint64
	Sizes        map[string]uint64 // bytes by volume
	Method       string            // "subvolume", "reflink" or "copy"
}

// version changes whenever a file does, provided that the file was settled and had no dirty pages.
type version struct{ size, mtime, ctime int64 }

func versionOf(stat *unix.Stat_t) version {
	return version{stat.Size, stat.Mtim.Nano(), stat.Ctim.Nano()}
}

// settled reports whether a later write must give the file another ctime, although timestamps are coarse.
func settled(stat *unix.Stat_t, now time.Time) bool {
	return now.Sub(time.Unix(stat.Ctim.Unix())) > 1100*time.Millisecond
}

type content struct {
	version
	extents Extents
	xattrs  []*volumepb.Xattr
	copy    string // a private copy that still has to be chunked
}

type node struct {
	path, link     string
	mode, uid, gid uint32
	mtime          int64
	*content
}

// Scanner takes snapshots of one tree and remembers its files, so that unchanged ones are not read again.
//
// The first pass runs beside the workload and stores the files that are not being written. The second pass runs while
// the workload is frozen. It lists the tree and clones or copies the remaining files, which are chunked afterwards.
// On btrfs a subvolume snapshot replaces both passes.
type Scanner struct {
	// Progress receives the number of bytes in each chunk that is read.
	Progress func(bytes int)

	store         *cas.Store
	root, scratch string
	chunker       *chunkers.Chunker
	buffer        []byte
	cache         map[uint64]*content // by inode
	seed          maphash.Seed
	last          *Capture // nil unless all its files were cached
	fingerprint   uint64   // hash of the inode metadata in last
}

// NewScanner returns a scanner for the tree at root. It creates and removes scratch, on the same file system.
func NewScanner(store *cas.Store, root, scratch string) *Scanner {
	return &Scanner{store: store, root: root, scratch: scratch, cache: map[uint64]*content{}, seed: maphash.MakeSeed(),
		Progress: func(int) {}}
}

// Forget makes the next snapshot read every file. Call it when the tree was replaced or the store lost chunks.
func (s *Scanner) Forget() { s.cache, s.last = map[uint64]*content{}, nil }

// Mark adds the chunks that the next snapshot may use without storing them again.
func (s *Scanner) Mark(marks cas.Marks) {
	for _, c := range s.cache {
		for h := range c.extents.Chunks() {
			marks.Add(h)
		}
	}
}

func newChunker() (*chunkers.Chunker, error) {
	sizes := &chunkers.ChunkerOpts{MinSize: 16 << 10, NormalSize: 64 << 10, MaxSize: cas.ChunkMax}
	return chunkers.NewChunker("fastcdc-v1.0.0", nil, sizes)
}

// Take stores the tree durably. A nil freeze promises that nothing writes to it.
func (s *Scanner) Take(ctx context.Context, freeze Freezer) (capture *Capture, err error) {
	s.buffer = make([]byte, 64<<10)
	s.chunker, err = newChunker()
	err = errors.Join(err, disk.RemoveAll(s.scratch))
	if err != nil {
		return nil, err
	}

	capture, err = s.take(ctx, freeze)
	s.buffer, s.chunker = nil, nil
	_ = disk.RemoveAll(s.scratch) // the next call reports a failure
	if failure := s.store.Flush(); failure != nil {
		err = failure
	}
	if err != nil && !errors.Is(err, ErrSlow) && !errors.Is(err, context.Canceled) {
		s.Forget()
	}

	return capture, err
}

func (s *Scanner) take(ctx context.Context, freeze Freezer) (*Capture, error) {
	root, err := os.Open(s.root)
	if err != nil {
		return nil, err
	}
	defer root.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(fd(root), &stat); err != nil {
		return nil, fmt.Errorf("stat %s: %w", root.Name(), err)
	}

	magic := fileSystem(s.root)
	p := &pass{Scanner: s, Capture: Capture{Time: time.Now(), Method: "copy"}, cacheable: tracksMmap(magic),
		btrfs: magic == unix.BTRFS_SUPER_MAGIC, links: map[uint64]string{}, kept: map[uint64]*content{}}
	if s.last != nil {
		err := p.walkRoot(ctx, s.root, nil)
		if err == nil && p.hash.Sum64() == s.fingerprint {
			unchanged := *s.last
			unchanged.Time, unchanged.Pause = p.Time, 0
			return &unchanged, nil
		}
	}

	s.last = nil
	switch {
	case freeze == nil:
		err = p.walkRoot(ctx, s.root, p.record)
	case p.btrfs && stat.Ino == btrfsRootInode:
		p.Method = "subvolume"
		_ = unix.Syncfs(fd(root)) // only shortens the freeze
		err = p.frozen(ctx, freeze, func(context.Context) error {
			return btrfsCreate(btrfsSnapshotCreate, s.scratch, fd(root))
		})
		if err == nil {
			err = p.walkRoot(ctx, s.scratch, p.record)
		}
	default:
		err = p.twoPasses(ctx, freeze)
	}

	if err != nil {
		return nil, err
	}

	return p.finish(ctx)
}

// pass is the state of one call of Take.
type pass struct {
	*Scanner
	Capture
	cacheable, btrfs bool
	racing           bool // the workload is running, so entries may vanish or change type
	copying          bool // the workload is frozen, so files are copied and chunked later
	volatile         bool // some entry could change without a trace in its inode
	device           uint64
	hash             maphash.Hash
	nodes            []node
	links            map[uint64]string
	kept             map[uint64]*content
}

func (p *pass) twoPasses(ctx context.Context, freeze Freezer) error {
	if err := os.Mkdir(p.scratch, 0o700); err != nil {
		return err
	}

	p.racing = true
	if err := p.walkRoot(ctx, p.root, p.preload); err != nil {
		return err
	}

	p.racing, p.copying = false, true
	return p.frozen(ctx, freeze, func(ctx context.Context) error { return p.walkRoot(ctx, p.root, p.record) })
}

func (p *pass) frozen(ctx context.Context, freeze Freezer, work func(context.Context) error) error {
	ctx, thaw, err := freeze(ctx)
	if err != nil {
		return err
	}

	p.Time = time.Now()
	err = errors.Join(work(ctx), thaw())
	p.Pause = time.Since(p.Time)
	if errors.Is(err, context.DeadlineExceeded) {
		return ErrSlow
	}

	return err
}

// visitor is called for each entry of a tree. It returns filepath.SkipDir to leave out the contents of a directory.
type visitor func(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) error

func (p *pass) walkRoot(ctx context.Context, path string, visit visitor) error {
	root, err := os.Open(path)
	if err != nil {
		return err
	}
	defer root.Close()

	var stat unix.Stat_t
	if err := unix.Fstat(fd(root), &stat); err != nil {
		return fmt.Errorf("stat %s: %w", root.Name(), err)
	}

	p.device = stat.Dev
	p.hash.SetSeed(p.seed)
	return p.walk(ctx, root, "", visit)
}

// tolerate drops an error of the first pass. If it is real, the second pass meets it again.
func (p *pass) tolerate(path string, err error) error {
	if err == nil || p.racing {
		return nil
	}
	return fmt.Errorf("%q: %w", path, err)
}

func (p *pass) walk(ctx context.Context, directory *os.File, prefix string, visit visitor) error {
	names, err := directory.Readdirnames(0)
	if len(names) > 0 && strings.Count(prefix, "/") >= depthMax {
		return fmt.Errorf("%.200q has more than %d levels of directories", prefix, depthMax)
	}
	if err != nil {
		return p.tolerate(prefix, err)
	}

	slices.Sort(names)
	for _, name := range names {
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := p.walkEntry(ctx, directory, prefix, name, visit); err != nil {
			return err
		}
	}

	return nil
}

func (p *pass) walkEntry(ctx context.Context, parent *os.File, prefix, name string, visit visitor) error {
	path := prefix + name
	var stat unix.Stat_t
	if err := unix.Fstatat(fd(parent), name, &stat, unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return p.tolerate(path, os.NewSyscallError("stat", err))
	}

	isDirectory := stat.Mode&unix.S_IFMT == unix.S_IFDIR

	// The top level has one directory for each volume, and nothing else is replicated.
	stray := prefix == "" && (!isDirectory || !validPath(name))
	if !supported(stat.Mode) || stray {
		return nil
	}

	p.hash.WriteString(path)
	maphash.WriteComparable(&p.hash, stat.Ino)
	maphash.WriteComparable(&p.hash, versionOf(&stat))
	if visit != nil {
		if err := visit(ctx, parent, path, &stat); err == filepath.SkipDir {
			return nil
		} else if err != nil {
			return fmt.Errorf("%q: %w", path, err)
		}
	}

	if !isDirectory {
		return nil
	}

	isSubvolumeStub := p.btrfs && stat.Ino == btrfsStubInode
	if stat.Dev != p.device || isSubvolumeStub {
		return p.tolerate(path, errors.New("a mount or subvolume inside a volume cannot be replicated"))
	}

	directory, err := openAt(parent, name, unix.O_DIRECTORY)
	if err != nil {
		return p.tolerate(path, err)
	}
	defer directory.Close()

	return p.walk(ctx, directory, path+"/", visit)
}

func (p *pass) cached(stat *unix.Stat_t) *content {
	if c := p.cache[stat.Ino]; c != nil && c.version == versionOf(stat) {
		return c
	}
	return nil
}

func unchanged(file *os.File, stat *unix.Stat_t) error {
	var now unix.Stat_t
	if unix.Fstat(fd(file), &now) != nil || now.Ino != stat.Ino || versionOf(&now) != versionOf(stat) {
		return errChanged
	}
	return nil
}

// preload is the first pass. The order is stat, sync, read: a store through mmap only updates ctime if its page is
// clean.
func (p *pass) preload(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) error {
	if stat.Mode&unix.S_IFMT != unix.S_IFREG || !p.cacheable || p.cached(stat) != nil {
		return nil
	}

	quiet := settled(stat, time.Now())
	file, err := openAt(parent, filepath.Base(path), unix.O_RDONLY)
	if err != nil {
		return nil
	}
	defer file.Close()

	// Busy files are synced too, because cloning dirty pages would prolong the freeze.
	if err := unix.Fdatasync(fd(file)); err != nil {
		return nil
	}
	if !quiet || unchanged(file, stat) != nil {
		return nil
	}

	c := &content{version: versionOf(stat)}
	c.xattrs, err = readXattrs(file, p.buffer)
	if err != nil {
		return nil
	}

	c.extents, err = p.chunkFile(file, stat.Size, func() error { return errors.Join(ctx.Err(), unchanged(file, stat)) })
	if err == nil {
		p.cache[stat.Ino] = c
	} else if errors.Is(err, errChanged) {
		return nil
	}

	return err
}

// record lists an entry of a tree that is not being written.
func (p *pass) record(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) (err error) {
	if len(p.nodes) >= filesMax {
		return errTooManyFiles
	}

	n := node{path: path, mode: stat.Mode, uid: fence.InnerID(stat.Uid), gid: fence.InnerID(stat.Gid),
		mtime: entryTime(time.Unix(stat.Mtim.Unix()))}
	p.volatile = p.volatile || !settled(stat, p.Time)
	switch stat.Mode & unix.S_IFMT {
	case unix.S_IFLNK:
		size, err := unix.Readlinkat(fd(parent), filepath.Base(path), p.buffer)
		if err != nil {
			return os.NewSyscallError("readlink", err)
		}
		n.link = string(p.buffer[:size])
	case unix.S_IFDIR:
		n.content, err = p.read(ctx, parent, path, stat)
	case unix.S_IFREG:
		n.link = p.links[stat.Ino]
		if n.link != "" {
			break
		}
		if stat.Nlink > 1 {
			p.links[stat.Ino] = path
		}

		reusable := true
		n.content = p.cached(stat)
		if n.content == nil {
			n.content, err = p.read(ctx, parent, path, stat)
			reusable = p.cacheable && !p.copying && settled(stat, p.Time)
		}
		p.volatile = p.volatile || !reusable
		if reusable {
			p.kept[stat.Ino] = n.content
		}
	}

	p.nodes = append(p.nodes, n)
	return err
}

func (p *pass) read(ctx context.Context, parent *os.File, path string, stat *unix.Stat_t) (*content, error) {
	file, err := openAt(parent, filepath.Base(path), unix.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	c := &content{version: versionOf(stat)}
	c.xattrs, err = readXattrs(file, p.buffer)
	if err != nil || stat.Mode&unix.S_IFMT == unix.S_IFDIR {
		return c, err
	}
	if !p.copying {
		c.extents, err = p.chunkFile(file, stat.Size, ctx.Err)
		return c, errors.Join(err, unchanged(file, stat))
	}

	c.copy = filepath.Join(p.scratch, strconv.Itoa(len(p.nodes)))
	private, err := os.OpenFile(c.copy, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, err
	}

	reflink, err := copyFile(private, file, stat.Size, func(size int64) error {
		return errors.Join(ctx.Err(), disk.CheckSpace(p.scratch, size, p.store.Reserve))
	})
	if reflink {
		p.Method = "reflink"
	}

	return c, errors.Join(err, private.Close(), unchanged(file, stat))
}

func (p *pass) chunkFile(file *os.File, size int64, check func() error) (extents Extents, err error) {
	var end int64
	err = dataRanges(file, size, func(offset, length int64) (err error) {
		extents, err = p.chunk(extents.add(offset-end, cas.Hash{}), io.NewSectionReader(file, offset, length), check)
		end = offset + length
		return err
	})
	return bytes.Clone(extents.add(size-end, cas.Hash{})), err
}

func (p *pass) chunk(extents Extents, r io.Reader, check func() error) (Extents, error) {
	p.chunker.Reset(r)
	for {
		data, err := p.chunker.Next()
		if err != nil && err != io.EOF {
			return nil, err
		}
		if len(data) == 0 {
			return extents, nil
		}
		if err := check(); err != nil {
			return nil, err
		}

		h, err := p.store.Put(data)
		if err != nil {
			return nil, err
		}

		extents = extents.add(int64(len(data)), h)
		p.Progress(len(data))
	}
}

// finish chunks the private copies and writes the manifest.
func (p *pass) finish(ctx context.Context) (_ *Capture, err error) {
	var manifest bytes.Buffer
	p.Sizes = map[string]uint64{}
	for _, n := range p.nodes {
		e := &volumepb.Entry{Path: []byte(n.path), Link: []byte(n.link), Mode: n.mode, Uid: n.uid, Gid: n.gid,
			Mtime: n.mtime}
		if n.content != nil {
			if err := p.chunkCopy(ctx, n.content); err != nil {
				return nil, fmt.Errorf("%q: %w", n.path, err)
			}
			e.Extents, e.Xattrs = n.extents, n.xattrs
		}

		if size, err := protodelim.MarshalTo(&manifest, e); err != nil || size > entryMax || checkEntry(e) != nil {
			return nil, fmt.Errorf("%q is too large", n.path)
		}

		if volume, _, inside := strings.Cut(n.path, "/"); inside {
			_, data := Extents(e.Extents).size()
			p.Files++
			p.Bytes += uint64(data)
			p.Sizes[volume] += uint64(data)
		}
	}

	p.Manifest, err = p.chunk(nil, &manifest, ctx.Err)
	if err != nil {
		return nil, err
	}

	capture := p.Capture
	p.cache = p.kept
	if !p.volatile {
		p.last, p.fingerprint = &capture, p.hash.Sum64()
	}

	return &capture, nil
}

func (p *pass) chunkCopy(ctx context.Context, c *content) error {
	if c.copy == "" {
		return nil
	}

	file, err := os.Open(c.copy)
	if err != nil {
		return err
	}
	defer file.Close()

	c.extents, err = p.chunkFile(file, c.size, ctx.Err)
	return errors.Join(err, os.Remove(c.copy))
}

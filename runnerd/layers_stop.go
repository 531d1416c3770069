package runnerd

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"slices"
	"strings"
	"syscall"
	"time"

	"colloid.net/runnerd/backend"
	"colloid.net/runnerd/backend/oci"
)

// Limits of the search for a container's largest files. The container has chosen their number and their depth.
const (
	largestFilesMax = 3
	searchDepthMax  = 32
	searchTimeout   = 10 * time.Second
)

// stop kills a container that is filling the disk. It would go on writing during a grace period. One with a kept layer then
// waits for an operator. Any other loses its files with every run, and so may start again.
func (w *layerWatch) stop(culprit containerRun) {
	const cause = "filled the disk"

	var run *backend.Run
	directories := map[string]string{"/": oci.WrittenFiles(culprit.kept)}
	w.s.do(func() {
		i := w.s.instances[culprit.id]
		if i == nil || i.epoch != culprit.epoch || i.forcedReason != "" {
			return
		}

		for _, mount := range i.spec.AnonymousVolumes() {
			directories[mount] = oci.VolumeFiles(culprit.volumes, mount)
		}

		run = new(w.s.runOf(i))
		if culprit.kept == "" {
			w.s.forceRestart(i, "stopped because the disk was nearly full and it kept writing outside its volumes")
			w.s.diskFillers[i.key] = time.Now()
		} else {
			w.s.forceRestart(i, cause)
			i.fillsDisk = true
		}
	})
	if run == nil {
		return
	}

	run.Kill()
	if culprit.kept == "" {
		return
	}

	w.stopped = culprit.kept
	files := largestFiles(directories)
	w.s.post(func() {
		i := w.s.instances[culprit.id]
		switch {
		case i == nil || !i.fillsDisk || files == "":
		case i.phase == phaseRunning:
			i.forcedReason = cause + ": " + files
		case i.phase == phaseExited:
			w.s.enter(i, phaseExited, cause+": "+files)
		}
	})
}

// largestFiles lists the largest files of a container with their sizes, as in "/var/log/app.log (900 MiB)". directories maps the
// container's paths to the host's.
func largestFiles(directories map[string]string) string {
	search := fileSearch{deadline: time.Now().Add(searchTimeout)}
	for name, directory := range directories {
		if root, err := os.OpenRoot(directory); err == nil { // the names only help an operator
			search.visit(root, name, 0)
			root.Close()
		}
	}

	var texts []string
	for _, f := range search.largest {
		texts = append(texts, fmt.Sprintf("%s (%d MiB)", f.path, f.size>>20))
	}
	return strings.Join(texts, ", ")
}

type sizedFile struct {
	path string
	size int64
}

type fileSearch struct {
	deadline time.Time
	largest  []sizedFile // in descending order
}

// visit searches the directory that the container knows under a name. It follows no link, and skips what it cannot read.
func (s *fileSearch) visit(root *os.Root, name string, depth int) {
	directory, err := root.Open(".")
	if err != nil {
		return
	}
	defer directory.Close()

	for time.Now().Before(s.deadline) {
		entries, err := directory.Readdir(256)
		if err != nil {
			return
		}

		for _, entry := range entries {
			s.add(root, entry, path.Join(name, entry.Name()), depth)
		}
	}
}

func (s *fileSearch) add(parent *os.Root, entry os.FileInfo, name string, depth int) {
	if entry.IsDir() && depth < searchDepthMax {
		if child, err := parent.OpenRoot(entry.Name()); err == nil {
			s.visit(child, name, depth+1)
			child.Close()
		}
	}

	size := entry.Sys().(*syscall.Stat_t).Blocks * 512
	if !entry.Mode().IsRegular() || size < 1<<20 {
		return
	}

	s.largest = append(s.largest, sizedFile{name, size})
	slices.SortFunc(s.largest, func(a, b sizedFile) int { return cmp.Compare(b.size, a.size) })
	s.largest = s.largest[:min(len(s.largest), largestFilesMax)]
}

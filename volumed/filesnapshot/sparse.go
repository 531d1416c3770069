package filesnapshot

import (
	"archive/tar"
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"path"
	"strconv"
)

const (
	tarBlock = 512
	// holeMin is the size of the smallest hole that an archive records.
	holeMin = 64 << 10
	// regionsMax keeps the map of a file's data within the megabyte that package tar reads.
	regionsMax = 20_000
	// inflationMax limits the size in an archive of a file with more regions, as a multiple of its data. Otherwise a hundred
	// megabytes in one volume could become terabytes of zeros, for which the backups of all projects would wait.
	inflationMax = 64

	sparsePrefix = "GNU.sparse."
)

// region is a part of a file.
type region struct{ offset, length int64 }

func (r region) end() int64 { return r.offset + r.length }

// archiveWriter is a tar.Writer that can also write files with holes, in GNU tar's PAX format 1.0.
type archiveWriter struct {
	*tar.Writer
	output  *divertible
	omitted *Omissions
	// placeholder stands for sparsePrefix while package tar, which drops such records, encodes a header. No file's name or
	// attributes contain it, and it sorts after all other keys, so that the same file always gets the same header.
	placeholder string
}

// divertible is a writer whose output can be collected instead.
type divertible struct{ io.Writer }

func newArchiveWriter(w io.Writer) *archiveWriter {
	output := &divertible{w}
	return &archiveWriter{Writer: tar.NewWriter(output), output: output, omitted: newOmissions(),
		placeholder: ("z" + rand.Text())[:len(sparsePrefix)]}
}

// writeFile adds a regular file that has data only in some ascending regions. write must pass the bytes of a region to Write.
// Its regions are ascending, and may include small holes.
func (a *archiveWriter) writeFile(h *tar.Header, data []region, write func(region) error) error {
	regions := storedRegions(data, h.Size)

	var err error
	if isDense := len(regions) == 1 && regions[0].length == h.Size; isDense {
		err = a.WriteHeader(h)
	} else {
		err = a.writeSparseHeader(h, regions)
	}

	for i := 0; err == nil && i < len(regions); i++ {
		err = write(regions[i])
	}
	return err
}

// storedRegions returns the parts of a file that an archive holds. Chains are read by the same rule, so it is a part of their format.
func storedRegions(data []region, size int64) []region {
	regions := coalesce(data, size, holeMin)
	for least := int64(holeMin); len(regions) > regionsMax; least *= 2 {
		regions = coalesce(regions, size, least)
	}
	return regions
}

// isScattered reports whether a file's data would take too much space in an archive; see inflationMax.
func isScattered(data []region, size int64) bool {
	return len(data) >= regionsMax && lengthOf(storedRegions(data, size))/inflationMax > lengthOf(data)
}

func lengthOf(regions []region) (total int64) {
	for _, r := range regions {
		total += r.length
	}
	return total
}

// coalesce widens regions to whole blocks of an archive, and joins those that are less than least bytes apart. The last
// region of the result ends with the file, and may be empty.
func coalesce(data []region, size, least int64) []region {
	regions := []region{{}}
	add := func(start, end int64) {
		if last := &regions[len(regions)-1]; start-last.end() < least {
			last.length = end - last.offset
		} else {
			regions = append(regions, region{start, end - start})
		}
	}

	for _, r := range data {
		add(r.offset/tarBlock*tarBlock, min(size, (r.end()+tarBlock-1)/tarBlock*tarBlock))
	}
	add(size, size)

	if len(regions) > 1 && regions[0].length == 0 {
		return regions[1:]
	}
	return regions
}

func (a *archiveWriter) writeSparseHeader(h *tar.Header, regions []region) error {
	var stored int64
	layout := fmt.Appendln(nil, len(regions))
	for _, r := range regions {
		layout = fmt.Appendf(layout, "%d\n%d\n", r.offset, r.length)
		stored += r.length
	}
	layout = append(layout, make([]byte, -len(layout)&(tarBlock-1))...)

	h.PAXRecords[a.placeholder+"major"] = "1"
	h.PAXRecords[a.placeholder+"minor"] = "0"
	h.PAXRecords[a.placeholder+"name"] = h.Name
	h.PAXRecords[a.placeholder+"realsize"] = strconv.FormatInt(h.Size, 10)

	// A reader that does not know the format must not pass the map off as the file's content.
	h.Name = path.Join(path.Dir(h.Name), "GNUSparseFile.0", path.Base(h.Name))
	h.Size = int64(len(layout)) + stored

	var encoded bytes.Buffer
	output := a.output.Writer
	a.output.Writer = &encoded
	err := a.WriteHeader(h)
	a.output.Writer = output
	if err != nil {
		return fmt.Errorf("write the header of a sparse file: %w", err)
	}

	if _, err := output.Write(bytes.ReplaceAll(encoded.Bytes(), []byte(a.placeholder), []byte(sparsePrefix))); err != nil {
		return fmt.Errorf("write the header of a sparse file: %w", err)
	}

	_, err = a.Write(layout)
	if err != nil {
		return fmt.Errorf("write the map of a sparse file: %w", err)
	}
	return nil
}

package cluster

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// SkewClock steps the wall clock of the cell's running processes to the real time plus offset, in whole seconds. File
// timestamps and processes that start later keep the real time. It needs root. The error is errors.ErrUnsupported on
// other architectures than amd64, and if the kernel forbids debuggers to write to code.
//
// Time namespaces do not cover CLOCK_REALTIME and static binaries ignore LD_PRELOAD. SkewClock therefore copies a
// wrapper for clock_gettime into each process's vDSO, and points the Go runtime at it.
func (c *Cell) SkewClock(offset time.Duration) error {
	if runtime.GOARCH != "amd64" {
		return fmt.Errorf("skew a clock on %s: %w", runtime.GOARCH, errors.ErrUnsupported)
	}

	for _, pid := range c.Processes() {
		installed := func() bool { return within(readLink(fmt.Sprintf("/proc/%d/exe", pid)), c.cluster.programs()) }
		if !installed() {
			continue
		}
		if err := skewProcess(pid, offset); err != nil && installed() { // otherwise it has exited
			return fmt.Errorf("skew the clock of process %d: %w", pid, err)
		}
	}

	return nil
}

func skewProcess(pid int, offset time.Duration) error {
	memory, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer memory.Close()

	original, end, err := findClockGettime(pid, memory)
	if err != nil {
		return err
	}

	pointer := func(address int64) []byte { return binary.LittleEndian.AppendUint64(nil, uint64(address)) }
	code := slices.Concat(
		[]byte{0x48, 0xb8}, pointer(original), // mov rax, original
		[]byte{0x85, 0xff, 0x74, 0x02, 0xff, 0xe0},                         // if the clock is not CLOCK_REALTIME, jmp rax
		[]byte{0x56, 0xff, 0xd0, 0x5e},                                     // push rsi; call rax; pop rsi
		[]byte{0x48, 0x81, 0x06}, pointer(int64(offset / time.Second))[:4], // add qword [rsi], seconds
		[]byte{0xc3}, // ret
	)

	wrapper := end - int64(len(code)) // in the padding of the last page, which the write makes private
	if _, err := memory.WriteAt(code, wrapper); err != nil {
		return fmt.Errorf("%w: %w", err, errors.ErrUnsupported)
	}

	// The binaries are stripped, so search for the value of runtime.vdsoClockgettimeSym.
	program, err := elf.Open(fmt.Sprintf("/proc/%d/exe", pid))
	if err != nil {
		return err
	}
	defer program.Close()

	if section := program.Section(".noptrbss"); section != nil {
		data := make([]byte, min(section.Size, 1<<18)) // the linker puts small variables first
		if _, err := memory.ReadAt(data, int64(section.Addr)); err != nil {
			return err
		}

		if at := max(bytes.Index(data, pointer(original)), bytes.Index(data, pointer(wrapper))); at >= 0 {
			_ = unix.Kill(pid, unix.SIGSTOP) // the write is not atomic
			defer func() { _ = unix.Kill(pid, unix.SIGCONT) }()
			time.Sleep(10 * time.Millisecond)
			_, err = memory.WriteAt(pointer(wrapper), int64(section.Addr)+int64(at))
			return err
		}
	}

	return errors.New("the Go runtime's pointer to clock_gettime was not found")
}

// findClockGettime returns the addresses of clock_gettime and of the end of the vDSO in a process.
func findClockGettime(pid int, memory io.ReaderAt) (function, end int64, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	var start int64
	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(line, "[vdso]\n") {
			_, err = fmt.Sscanf(line, "%x-%x", &start, &end)
		}
	}

	if err != nil {
		return 0, 0, err
	}

	if vdso, err := elf.NewFile(io.NewSectionReader(memory, start, end-start)); err == nil {
		symbols, _ := vdso.DynamicSymbols()
		if i := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == "__vdso_clock_gettime" }); i >= 0 {
			return start + int64(symbols[i].Value), end, nil
		}
	}

	return 0, 0, fmt.Errorf("no vDSO with clock_gettime: %w", errors.ErrUnsupported)
}

package cgroup

import (
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// SendDeadline is a time after which the kernel drops the data that a group's IP sockets send. The kernel reads the clock
// for each packet, so this holds even if no process gets to run first, as when a paused virtual machine resumes.
//
// TCP segments without data still pass. Clients can therefore connect and wait, and learn when the process is gone.
//
// It calls bpf(2) directly, because a BPF library would add megabytes to the shim of every instance.
type SendDeadline struct{ array int }

// LimitSending gives the group a deadline that has passed, in place of any earlier one. That stays in force until the
// group is removed, whether or not the caller lives. It needs cgroup v2, CAP_SYS_ADMIN and CAP_NET_ADMIN.
func (g Group) LimitSending() (*SendDeadline, error) {
	directory, err := g.openUnified()
	if err != nil {
		return nil, err
	}
	defer unix.Close(directory)

	type mapAttributes struct{ kind, keySize, valueSize, entries uint32 }
	array, err := bpf(unix.BPF_MAP_CREATE, &mapAttributes{kind: unix.BPF_MAP_TYPE_ARRAY, keySize: 4, valueSize: 8, entries: 1})
	if err != nil {
		return nil, fmt.Errorf("cgroup: create a BPF map: %w", err)
	}
	if err := attachEgress(directory, deadlineProgram(array)); err != nil {
		unix.Close(array)
		return nil, err
	}

	return &SendDeadline{array: array}, nil
}

// Set moves the deadline to a time of CLOCK_BOOTTIME, in nanoseconds.
func (d *SendDeadline) Set(deadline int64) error {
	type attributes struct {
		array uint32
		key   *uint32
		value *int64
	}
	// The update never blocks, so it need not wake the runtime's monitor thread; see fence.Conn.Read.
	update := &attributes{array: uint32(d.array), key: new(uint32), value: &deadline}
	_, _, errno := unix.RawSyscall(unix.SYS_BPF, unix.BPF_MAP_UPDATE_ELEM, uintptr(unsafe.Pointer(update)), unsafe.Sizeof(*update))
	if errno != 0 {
		return errno
	}
	return nil
}

func (g Group) openUnified() (int, error) {
	for _, path := range g {
		var fs unix.Statfs_t
		if unix.Statfs(path, &fs) == nil && fs.Type == unix.CGROUP2_SUPER_MAGIC {
			return unix.Open(path, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
		}
	}
	return -1, errAbsent
}

// bpf runs a command. T is a prefix of the command's part of union bpf_attr, on a 64-bit machine.
func bpf[T any](command uintptr, attributes *T) (int, error) {
	for {
		result, _, errno := unix.Syscall(unix.SYS_BPF, command, uintptr(unsafe.Pointer(attributes)), unsafe.Sizeof(*attributes))
		switch errno {
		case 0:
			return int(result), nil
		case unix.EAGAIN, unix.EINTR: // a signal has interrupted the verifier
		default:
			return -1, errno
		}
	}
}

func attachEgress(directory int, code []instruction) error {
	type loadAttributes struct {
		kind, length uint32
		code         *instruction
		license      *byte
	}
	load := loadAttributes{kind: unix.BPF_PROG_TYPE_CGROUP_SKB, length: uint32(len(code)), code: &code[0], license: new(byte)}
	program, err := bpf(unix.BPF_PROG_LOAD, &load)
	if err != nil {
		return fmt.Errorf("cgroup: load a BPF program: %w", err)
	}
	defer unix.Close(program)

	type attachAttributes struct{ target, program, hook uint32 }
	attach := attachAttributes{target: uint32(directory), program: uint32(program), hook: unix.BPF_CGROUP_INET_EGRESS}
	if _, err := bpf(unix.BPF_PROG_ATTACH, &attach); err != nil {
		return fmt.Errorf("cgroup: attach a BPF program: %w", err)
	}

	return nil
}

// instruction is struct bpf_insn on a little-endian machine (RFC 9669).
type instruction struct {
	opcode, registers uint8
	offset            int16
	immediate         int32
}

func op(opcode, destination, source uint8, offset int16, immediate int32) instruction {
	return instruction{opcode: opcode, registers: source<<4 | destination, offset: offset, immediate: immediate}
}

// Opcodes. Those that end in Register take their second operand from a register.
const (
	loadByte            = unix.BPF_LDX | unix.BPF_MEM | unix.BPF_B
	loadWord            = unix.BPF_LDX | unix.BPF_MEM | unix.BPF_W
	loadDouble          = unix.BPF_LDX | unix.BPF_MEM | unix.BPF_DW
	loadAddress         = unix.BPF_LD | unix.BPF_IMM | unix.BPF_DW
	move                = unix.BPF_ALU64 | unix.BPF_MOV
	moveRegister        = move | unix.BPF_X
	add                 = unix.BPF_ALU64 | unix.BPF_ADD
	and                 = unix.BPF_ALU64 | unix.BPF_AND
	shiftRight          = unix.BPF_ALU64 | unix.BPF_RSH
	skipUnequal         = unix.BPF_JMP | unix.BPF_JNE
	skipAboveRegister   = unix.BPF_JMP | unix.BPF_JGT | unix.BPF_X
	skipAtLeastRegister = unix.BPF_JMP | unix.BPF_JSGE | unix.BPF_X // signed
	call                = unix.BPF_JMP | unix.BPF_CALL
	exit                = unix.BPF_JMP | unix.BPF_EXIT
)

// Registers.
const (
	regResult  = 0
	regFirst   = 1 // the program's argument, and then a temporary
	regSecond  = 2
	regData    = 3
	regContext = 6 // survives calls
)

// deadlineProgram returns a program that passes packets until the time in an array, and then only empty TCP segments.
func deadlineProgram(array int) []instruction {
	const bootTimeHelper = 125 // bpf_ktime_get_boot_ns
	passBeforeDeadline := []instruction{
		op(moveRegister, regContext, regFirst, 0, 0),
		op(call, 0, 0, 0, bootTimeHelper),
		op(loadAddress, regFirst, unix.BPF_PSEUDO_MAP_VALUE, 0, int32(array)), {},
		op(loadDouble, regFirst, regFirst, 0, 0),
		op(skipAtLeastRegister, regResult, regFirst, 2, 0),
		op(move, regResult, 0, 0, 1),
		op(exit, 0, 0, 0, 0),
	}
	drop := []instruction{op(move, regResult, 0, 0, 0), op(exit, 0, 0, 0, 0)}

	ipv4 := ipHeader{mask: 0xff, firstByte: 0x45, protocolOffset: 9, size: 20}
	ipv6 := ipHeader{mask: 0xf0, firstByte: 0x60, protocolOffset: 6, size: 40}
	return slices.Concat(passBeforeDeadline, passEmptySegment(ipv4), passEmptySegment(ipv6), drop)
}

// ipHeader describes the header of one version of IP, without options.
type ipHeader struct {
	mask, firstByte      int32
	protocolOffset, size int16
}

// passEmptySegment returns code that passes a TCP segment without data, and continues after its end for other packets.
func passEmptySegment(ip ipHeader) []instruction {
	const (
		lengthField, dataField, dataEndField = 0, 76, 80 // of struct __sk_buff
		tcpSize, tcpDataOffset               = 20, 12
		toEnd                                = -1
	)

	code := []instruction{
		op(loadWord, regData, regContext, dataField, 0),
		op(loadWord, regSecond, regContext, dataEndField, 0),
		op(moveRegister, regFirst, regData, 0, 0),
		op(add, regFirst, 0, 0, int32(ip.size+tcpSize)),
		op(skipAboveRegister, regFirst, regSecond, toEnd, 0),

		op(loadByte, regFirst, regData, 0, 0),
		op(and, regFirst, 0, 0, ip.mask),
		op(skipUnequal, regFirst, 0, toEnd, ip.firstByte),
		op(loadByte, regFirst, regData, ip.protocolOffset, 0),
		op(skipUnequal, regFirst, 0, toEnd, unix.IPPROTO_TCP),

		// The upper four bits count the 32-bit words of the TCP header.
		op(loadByte, regFirst, regData, ip.size+tcpDataOffset, 0),
		op(and, regFirst, 0, 0, 0xf0),
		op(shiftRight, regFirst, 0, 0, 2),
		op(add, regFirst, 0, 0, int32(ip.size)),
		op(loadWord, regSecond, regContext, lengthField, 0),
		op(skipAboveRegister, regSecond, regFirst, toEnd, 0),

		op(move, regResult, 0, 0, 1),
		op(exit, 0, 0, 0, 0),
	}

	for i := range code {
		if code[i].offset == toEnd {
			code[i].offset = int16(len(code) - i - 1)
		}
	}
	return code
}

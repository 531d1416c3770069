// Package shim implements the two small processes between runnerd and a workload.
//
//	runnerd ──▶ shim ──▶ stage ──exec──▶ workload
//
// The shim is a subreaper in its own session and outlives runnerd. It writes the workload's log and records its exit
// status. The stage waits until the shim has recorded its PID, then drops privileges and executes the verified binary.
// If the shim dies first, the stage exits, so no workload ever runs unrecorded.
//
// A shim in watch mode replaces a killed one. The workload is not its child, so the exit code is UnknownCode.
//
// The shim writes these files in the instance's directory:
//
//	lock                    held by the running shim
//	run                     the workload's PID, start ticks and boot ID
//	shim                    the shim's PID and start ticks
//	exit                    exit code and reason
//	pipe                    FIFO for stdout and stderr
//	log, log.1              the last 10 to 20 MiB of output
//	log.times, log.1.times  timestamps; see Times
//	log.parts/              earlier output; see LogParts
//	dropped                 number of log bytes discarded
package shim

// Names of the files in an instance's directory.
const (
	FileLock     = "lock"
	FileRun      = "run"
	FileShim     = "shim"
	FileExit     = "exit"
	FilePipe     = "pipe"
	FileLog      = "log"
	FileLogOld   = "log.1"
	FileTimes    = "log.times"
	FileTimesOld = "log.1.times"
	dirLogParts  = "log.parts"
	FileDropped  = "dropped"
	DirScratch   = "scratch"
)

// First arguments of the binary.
const (
	ArgumentShim  = "shim"
	ArgumentStage = "stage"
)

// Descriptors that a shim and a stage inherit.
const (
	descriptorConfig   = 3 // pipe with the record
	descriptorBinary   = 4 // the file to execute
	descriptorReady    = 5 // shim: reply to runnerd; stage: start signal
	descriptorError    = 6 // stage: reports why it cannot execute
	descriptorContents = 6 // shim: see sandbox.Config.Contents
)

// UnknownCode is the exit code of a workload whose status was lost.
const UnknownCode = -1

package main

import (
	"os"
	"strings"
	"unsafe"
)

// keyLengthMin distinguishes join tokens from other text after a "#".
const keyLengthMin = 40

// takeArguments returns a copy of the arguments and erases join tokens from /proc/PID/cmdline, which every user can
// read for as long as the cell runs. A token is still visible briefly at startup.
func takeArguments() []string {
	arguments := make([]string, 0, len(os.Args))
	for _, shown := range os.Args[1:] {
		arguments = append(arguments, strings.Clone(shown))
		if at := strings.LastIndexByte(shown, '#'); at >= 0 && len(shown)-at > keyLengthMin {
			// The strings in os.Args point directly at the memory behind /proc/PID/cmdline.
			for i, bytes := at+1, unsafe.Slice(unsafe.StringData(shown), len(shown)); i < len(bytes); i++ {
				bytes[i] = '.'
			}
		}
	}

	return arguments
}

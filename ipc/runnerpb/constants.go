package runnerpb

// Bits of Hello.Forbids.
const (
	ForbidsOCI     = 1
	ForbidsWasm    = 2
	ForbidsProcess = 4
)

// AwaitsData begins the reason of an instance that cannot start until one of its volumes is filled or imported.
const AwaitsData = "waiting for the data of volume "

// ImageQueryMax limits the digests of an ImageQuery.
const ImageQueryMax = 1024

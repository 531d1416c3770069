package runnerpb

// Bits of Hello.Forbids.
const (
	ForbidsOCI     = 1
	ForbidsWasm    = 2
	ForbidsProcess = 4
)

// ImageQueryMax limits the digests of an ImageQuery.
const ImageQueryMax = 1024

// KeepImagesMax limits the images of KeepImages and KeptImages.
const KeepImagesMax = 1024

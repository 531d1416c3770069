package undo

// These tell the tests where to put damage.

func (y Layout) RootOffset(number int) int64   { return y.rootOffset(number) }
func (y Layout) UsedOffset(number int) int64   { return y.usedBitmap(number).Offset }
func (y Layout) SlotOffset(number int) int64   { return y.slot(number).Offset }
func (y Layout) HeaderOffset(pack int64) int64 { return y.header(pack).Offset }
func (y Layout) PackOffset(pack int64) int64   { return y.pack(pack).Offset }

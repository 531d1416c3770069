package main

// packingMutants each break one rule of the compression of batches.
var packingMutants = []mutant{
	{
		name:  "packing-pads-with-old-data",
		file:  "volumed/blockd/replica/pack.go",
		edits: []edit{{"clear(packed[packedHeaderSize+len(block):])", ""}},
		suite: suite{"volumed/blockd/replica", "TestPackedBatches"},
	},
	{
		name:  "packing-accepts-any-ratio",
		file:  "volumed/blockd/replica/replica.go",
		edits: []edit{{"if exceedsRatio(operationsOf(e)) {", "if false {"}},
		suite: suite{"volumed/blockd/replica", "TestAFollowerRefusesAHigherRatio"},
	},
	{
		name:  "packing-ignores-the-checksum",
		file:  "volumed/blockd/replica/pack.go",
		edits: []edit{{"|| crc32.Checksum(", "&& crc32.Checksum("}},
		suite: suite{"volumed/blockd/replica", "TestADamagedBatch"},
	},
	{
		name:  "packing-widens-the-window",
		file:  "volumed/blockd/replica/batch.go",
		edits: []edit{{"bytes += store.RecordSize(", "_ = store.RecordSize("}},
		suite: suite{"volumed/blockd/replica", "TestTheWindowCounts"},
	},
}

func init() { mutants = append(mutants, packingMutants...) }

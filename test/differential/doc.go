// Package differential compares Colloid with Docker Compose.
//
// Each testdata/PROJECT.sh writes a Compose project, takes it through a few commands, and prints one line for each case;
// testdata/lib.bash has the verbs. PROJECT.out is what it prints under Docker, and is the expected value. The tests of
// this package record it, and TestSameAsDocker in package e2e runs the same scripts on Colloid.
// TestProceduresAfterAMove runs those in testdata/moved, which move a project from Docker, and then go on calling docker.
// testdata/differences.yaml lists the cases in which Colloid may print something else. A difference in data fails, even if apply
// announces it.
package differential

package cmdline

// ExportReplica returns advice on reading a synchronous volume that its owner cannot serve.
func ExportReplica(volume string) string {
	return "To copy the data without that, run `systemctl stop colloid.target` on the host, and then `" +
		Format("/usr/lib/colloid/blockd export /var/lib/colloid/blockd/groups/%s FILE", volume) + "` as root, with FILE on another disk."
}

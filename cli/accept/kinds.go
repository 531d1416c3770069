package accept

// Kind identifies the refusals that have one reason. Each kind has a row in Rules.
type Kind string

// The refusals about who can reach a service.
const (
	BehindEdge Kind = "behind-edge"
	DockerUser Kind = "docker-user"
	Firewall   Kind = "firewall"
	OpenPorts  Kind = "open-ports"
)

// The refusals about Docker.
const (
	Cron          Kind = "cron"
	DockerNetwork Kind = "docker-network"
	LocalLogs     Kind = "local-logs"
	NoUpdates     Kind = "no-updates"
	Stop          Kind = "stop"
)

// The refusals about data.
const (
	DropVolume Kind = "drop-volume"
	LoseData   Kind = "lose-data"
	NewVolume  Kind = "new-volume"
	NoSnapshot Kind = "no-snapshot"
	OldFiles   Kind = "old-files"
	SameName   Kind = "same-name"
)

// FailedImage is the refusal of an image that has been rolled back, or that has failed a rehearsal.
const FailedImage Kind = "failed-image"

// The refusals about files on a host.
const (
	DiscardEdits   Kind = "discard-edits"
	Exported       Kind = "exported"
	NoBackup       Kind = "no-backup"
	ReadOnlyFile   Kind = "read-only-file"
	StaleDirectory Kind = "stale-directory"
)

// Path is the object of the kinds that are about a local path. A refusal has the absolute path without symbolic links, and
// --accept takes any path that leads there.
const Path = "PATH"

// Rule describes a kind. docs/reference/refusals.md is generated from these.
type Rule struct {
	// Object is the placeholder for the kind's objects, or "" if it has none.
	Object string
	// NeedsObject is set if the kind alone lifts nothing, because a flag that stays in a script would also give up later objects.
	NeedsObject bool
	// Refuses is the reason for the refusal.
	Refuses string
	// Accepts is the result of lifting the refusal.
	Accepts string
}

// Rule returns the description of a kind, which is empty for an unknown one.
func (k Kind) Rule() Rule { return Rules[k] }

// Rules describes all kinds.
var Rules = map[Kind]Rule{
	BehindEdge: {
		Refuses: "A new route needs ports 80 and 443, which your own proxy has",
		Accepts: "The proxy goes behind the edge, and no longer sees its clients' addresses",
	},
	Cron: {
		Refuses: "A crontab, or a script that it names, has a `docker` call that would fail after the move",
		Accepts: "That call fails, and its script may go on without it",
	},
	DiscardEdits: {
		Object:  "SERVICE",
		Refuses: "A deploy from another machine would replace files that were changed on a host",
		Accepts: "The service gets this machine's files",
	},
	DockerNetwork: {
		Object:  "NETWORK",
		Refuses: "A new project has an external network in which Docker runs containers, and could not reach those",
		Accepts: "The project gets Colloid's network of that name",
	},
	DockerUser: {
		Refuses: "Rules in the chain `DOCKER-USER` protect Docker's containers, and would not protect Colloid's",
		Accepts: "Only the host's input rules limit the clients",
	},
	DropVolume: {
		Object: "VOLUME", NeedsObject: true,
		Refuses: "Another mount would hide the data in an image's `VOLUME`",
		Accepts: "The service starts without that data",
	},
	Exported: {
		Object:  "VOLUME",
		Refuses: "`moved rm` would give a project back to Docker, whose files may be older than the volume's",
		Accepts: "Docker runs the project on the files that it has",
	},
	FailedImage: {
		Object: "SERVICE", NeedsObject: true,
		Refuses: "A service would get an image that was rolled back, or that has failed a rehearsal",
		Accepts: "The service gets that image, and Colloid forgets the failure",
	},
	Firewall: {
		Object:  "PORT",
		Refuses: "The host's firewall would admit other clients to a port than under Docker",
		Accepts: "Your own input rules decide. Colloid writes none",
	},
	LocalLogs: {
		Object:  "DRIVER",
		Refuses: "Docker sends a container's logs to another machine",
		Accepts: "The logs stay on the hosts",
	},
	LoseData: {
		Object: "HOST", NeedsObject: true,
		Refuses: "`cells forget` would give up a host that may have the only current data of a volume",
		Accepts: "The cluster forgets the host, and that data",
	},
	NewVolume: {
		Object:  "VOLUME",
		Refuses: "An `external` volume does not exist",
		Accepts: "Colloid creates the volume empty",
	},
	NoBackup: {
		Refuses: "A directory would become live, which your own backup may skip, and no backup destination answers",
		Accepts: "The data has only the backups that you make yourself",
	},
	NoSnapshot: {
		Refuses: "The snapshot before a release or a job has failed",
		Accepts: "Nothing can undo the changes that the release or the job makes to the data",
	},
	NoUpdates: {
		Object:  "IMAGE",
		Refuses: "A registry refuses Colloid an image that Docker has pulled",
		Accepts: "The service keeps Docker's image. A pull then succeeds, and raises the alarm `image-no-updates`",
	},
	OldFiles: {
		Object:  "SERVICE",
		Refuses: "After `down`, an anonymous volume would hide the files of a new image",
		Accepts: "The volume keeps the old image's files",
	},
	OpenPorts: {
		Object:  "PORT",
		Refuses: "A new host or a restore would publish a port without its firewall, or a rollback would open a route, which then takes the place of `PORT`",
		Accepts: "The port or the route is open to all",
	},
	ReadOnlyFile: {
		Object:  Path,
		Refuses: "A move would make a mount read-only that the service may write to",
		Accepts: "The service gets a read-only copy",
	},
	SameName: {
		Object:  "NAME",
		Refuses: "Another project has a volume or a network whose name differs only in case or punctuation, as in `pg_data` and `pg-data`",
		Accepts: "The projects share that volume or network",
	},
	StaleDirectory: {
		Object:  Path,
		Refuses: "A directory fills a volume, and cannot be live. Or a move finds a webroot of certbot that has other files",
		Accepts: "The directory keeps the files of that day. A webroot stays a copy. Without `PATH`, `up` and `run` attach nothing, except in a move",
	},
	Stop: {
		Object: "NAME", NeedsObject: true,
		Refuses: "A container or a project shares a network with a project that moves, and cannot move itself. `stop-NAME` means the same",
		Accepts: "The move stops that neighbour for good",
	},
}

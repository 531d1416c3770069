# Unpacks the kernel of Debian 11, Linux 5.10, into the new directory $1. It leaves this machine's apt state alone.
mirrors=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u)
work=$(mktemp -d "$1.XXXXXX")
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial cache/archives/partial empty
touch status

cat >apt.conf <<END
Dir::Etc::SourceList "$work/sources.list";
Dir::Etc::SourceParts "$work/empty";
Dir::State::Lists "$work/lists";
Dir::State::Status "$work/status";
Dir::Cache "$work/cache";
APT::Architecture "amd64";
APT::Sandbox::User "$(id -un)";
Acquire::Languages "none";
END
export APT_CONFIG="$work/apt.conf"

# Debian retires the keys of a release some time after the end of its support, and moves it from the mirrors to its archive.
keys=$(ls /usr/share/keyrings/debian-archive-keyring.gpg /usr/share/keyrings/debian-archive-removed-keys.gpg | paste -sd,)
found=
for mirror in $mirrors; do
	echo "deb [signed-by=$keys] $mirror bullseye main" >sources.list
	if apt-get -q --error-on=any update; then
		found=yes
		break
	fi
done
if [ -z "$found" ]; then
	echo "none of apt's Debian mirrors has Debian 11: add Debian's archive to its sources, and run apt-get update" >&2
	exit 1
fi

apt-get download "$(apt-cache depends linux-image-cloud-amd64 | grep -o 'linux-image-5\.10\..*')"
dpkg-deb -x ./*.deb root
mv -T root "$1"

#!/bin/sh
# A task in shell: computes the checksum of each file in a directory. The task's data is the directory's path.
#
#     taskquorum exec --task-type checksums -- examples/programs/checksums.sh
#     echo '{"task_type": "checksums", "task_data": "/etc/default"}' | taskquorum submit - --wait
set -eu

# The data is a JSON string on standard input. For objects and for strings with escapes, use a JSON tool: jq -r .directory
directory=$(sed 's/^"//; s/"$//')
if [ ! -d "$directory" ]; then
    echo "$directory is not a directory" >&2
    exit 65  # A retry would fail in the same way.
fi

files=0
bytes=0
for file in "$directory"/*; do
    [ -f "$file" ] || continue
    echo "$(cksum < "$file") $file"  # Clients that follow the task see this line at once.
    files=$((files + 1))
    bytes=$((bytes + $(wc -c < "$file")))
done

echo "{\"files\": $files, \"bytes\": $bytes}" > "$TASKQUORUM_RESULT"

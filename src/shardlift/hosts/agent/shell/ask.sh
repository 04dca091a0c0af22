# --- a bash script that sends the HTTP requests on standard input to a sandbox. Arguments: SECONDS BYTES PORT
ANSWERS_BYTES=4194304 # as much as Shardlift reads of one command

# One connection for each request, because an engine would work on the requests of one connection at the same time.
# The output ends when it is full. The first answer is cut so that it fits, and Shardlift asks again for those that do not.
ASK='trap "" PIPE
while IFS= read -r -d "" request; do
    { printf %s "$request" >&3 && timeout "$1" head -c $(($2 - 1)) <&3; } 3<>"/dev/tcp/127.0.0.1/$3"
    printf "\0" || exit
done 2>/dev/null | head -c "$2"'

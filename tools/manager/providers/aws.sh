# shellcheck shell=bash disable=SC2034
# Sets $eni and $subnet for the interface in the third argument, or else for that of the default
# route. The AWS programs source this file after common.sh.

# auto-failover repeats a failed call itself. An Elastic IP that arrives also breaks the connection
# of its own request, so that answer may never come.
export AWS_MAX_ATTEMPTS=1 AWS_PAGER=''
ec2() {
    # Debian 12's aws does not read this variable itself.
    api aws ec2 "$@" --output text --cli-connect-timeout 5 --cli-read-timeout 15 ${AWS_ENDPOINT_URL:+--endpoint-url "$AWS_ENDPOINT_URL"}
}

interface=${3:-$(ip -4 route show default | sed -n '1s/.* dev \([^ ]*\).*/\1/p')}
mac=$(cat "/sys/class/net/$interface/address" 2> /dev/null) ||
    fail "there is no interface ${interface:-with a default route}; name the right one after the address"
own=$(cached "$mac" "the interface $interface ($mac)" ec2 describe-network-interfaces \
    --filters "Name=mac-address,Values=$mac" --query 'NetworkInterfaces[].[NetworkInterfaceId,SubnetId]') || exit
read -r eni subnet <<< "$own"

// Deadlines and cancellation. raftyard_within and raftyard_canceller_cancel describe their effects.
#pragma once

#include "requests.hpp"

#include <cmath>

namespace raftyard {

// Cancels the requests that were sent with it. Any thread can use it. Destroying it cancels nothing.
class Canceller {
public:
    // The requests in flight, and all later requests, fail with RAFTYARD_INTERRUPTED.
    void cancel() const { detail::check(raftyard_canceller_cancel(handle())); }
    const raftyard_canceller *handle() const { return canceller_.get(); }

private:
    detail::Handle<raftyard_canceller, raftyard_canceller_free> canceller_{
        detail::create<raftyard_canceller>(raftyard_canceller_new)};
};

// The last argument of a request that has a timeout, a canceller or both:
//
//     cluster.read(key, query, RequestLimits(100ms));
//     cluster.read(key, query, RequestLimits(100ms, canceller).with(queue.then(handler)));
//
// The timeout starts with each request, and one of zero or less has already expired. The canceller must exist until the
// request's method returns.
class RequestLimits {
public:
    // Every std::chrono::duration converts to this type without an overflow.
    using Timeout = std::chrono::duration<double, std::micro>;

    template <class Reply> struct [[nodiscard]] With {
        template <class Function, class... Arguments> auto send(Function function, Arguments... arguments) {
            return reply.send([&](raftyard_reply receiver) {
                limits.reply = receiver;
                return function(arguments..., raftyard_within(&limits));
            });
        }

        Reply reply;
        raftyard_limits limits;
    };

    explicit RequestLimits(Timeout timeout) { limits_.timeout_us = microseconds(timeout); }
    explicit RequestLimits(const Canceller &canceller) { limits_.canceller = canceller.handle(); }
    RequestLimits(Timeout timeout, const Canceller &canceller) : RequestLimits(canceller) {
        limits_.timeout_us = microseconds(timeout);
    }

    // Delivers the result to `queue.then(handler)`. Without this call, the request blocks.
    template <class Reply> With<Reply> with(Reply reply) const { return {std::move(reply), limits_}; }

    template <class Function, class... Arguments> Result send(Function function, Arguments... arguments) const {
        return with(Wait{}).send(function, arguments...);
    }

private:
    static int64_t microseconds(Timeout timeout) {
        if (timeout.count() >= static_cast<double>(INT64_MAX)) return INT64_MAX;
        return timeout.count() > 0 ? static_cast<int64_t>(std::ceil(timeout.count())) : -1;
    }

    raftyard_limits limits_{};
};

} // namespace raftyard

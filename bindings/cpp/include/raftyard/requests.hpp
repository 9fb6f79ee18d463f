// The two ways to receive the result of a request. By default, a request blocks, and returns a `Result` or throws an
// `Error`. With `queue.then(handler)` as its last argument, it returns at once, and `Queue::poll` calls the handler.
// limits.hpp adds a deadline or a canceller to either form.
#pragma once

#include "values.hpp"

#include <deque>
#include <functional>
#include <mutex>
#include <vector>

namespace raftyard {

// `->` gives access to the fields of raftyard_result, whose pointers are valid while this object exists.
class Result {
public:
    // Takes the ownership of a result that a function of raftyard.h has stored.
    static Result adopt(raftyard_result *fields) { return {fields, fields}; }

    bool ok() const { return fields_->code == RAFTYARD_OK; }
    // Throws the `Error` of a failed request.
    void check() const {
        if (!ok()) throw Error(*fields_);
    }
    // Returns a copy of the response, or throws like `check`. `view(result->data)` borrows the response instead.
    std::string data() const {
        check();
        return std::string(view(fields_->data));
    }
    const raftyard_result *operator->() const { return fields_; }

private:
    friend class Queue;
    Result(const raftyard_result *fields, raftyard_result *owned) : fields_(fields), owned_(owned) {}

    const raftyard_result *fields_;
    detail::Handle<raftyard_result, raftyard_result_free> owned_;
};

// Makes a request block. Never wait in a callback for a request to the same node.
struct Wait {
    template <class Function, class... Arguments> Result send(Function function, Arguments... arguments) const {
        raftyard_result *fields = nullptr;
        function(arguments..., raftyard_wait(&fields));
        Result result = Result::adopt(fields);
        result.check();
        return result;
    }
};

// Delivers results to handlers. Any thread can send requests, but only one thread at a time may poll. Destroying the
// queue ends its subscriptions, and destroys the remaining handlers without calling them.
class Queue {
public:
    using Handler = std::function<void(const Result &)>;

    // The last argument of a request or of a subscription.
    class [[nodiscard]] Then {
    public:
        template <class Function, class... Arguments> void send(Function function, Arguments... arguments) {
            subscribe([&](auto *queue, auto token) { return function(arguments..., raftyard_notify(queue, token)); });
        }
        template <class Function, class... Arguments> void subscribe(Function function, Arguments... arguments) {
            uint64_t token = queue_.add(std::move(handler_));
            raftyard_code code = function(arguments..., queue_.queue_.get(), token);
            if (code != RAFTYARD_OK) queue_.take(token);
            detail::check(code);
        }

    private:
        friend class Queue;
        Then(Queue &queue, Handler handler) : queue_(queue), handler_(std::move(handler)) {}

        Queue &queue_;
        Handler handler_;
    };

    // The handler receives the result of a request once, even after a failure. For a subscription, it receives each
    // item, and finally a result with RAFTYARD_STOPPED.
    Then then(Handler handler) { return {*this, detail::required(std::move(handler), "a handler")}; }

    // Calls `handler` on the thread that polls.
    void post(Handler handler) { then(std::move(handler)).subscribe(raftyard_queue_post); }

    // An eventfd for your event loop. When it is readable, call `poll(0)` until that returns 0.
    int fd() const { return raftyard_queue_fd(queue_.get()); }

    // Waits for results, without a limit if `timeout_ms` is negative, and returns the number of handlers that it has
    // called. Keep polling while requests are in flight. A handler may send requests, but must not poll. If a handler
    // throws, so does this call, and the next call delivers the remaining results.
    size_t poll(int timeout_ms = -1) {
        Polling polling(*this);
        if (remaining_ == 0) detail::check(raftyard_queue_poll(queue_.get(), timeout_ms, &results_, &remaining_));
        size_t count = remaining_;
        while (remaining_ > 0) {
            --remaining_;
            const Result result(*results_++, nullptr);
            result->has_more ? find(result->token)(result) : take(result->token)(result);
        }
        return count;
    }

private:
    // A second poll would free the result that a handler is reading.
    struct Polling {
        explicit Polling(Queue &polled) : queue(polled) {
            std::lock_guard lock(queue.mutex_);
            if (std::exchange(queue.is_polling_, true)) {
                throw Error(RAFTYARD_INVALID_ARGUMENT, "the queue is already being polled; use a separate queue");
            }
        }
        ~Polling() {
            std::lock_guard lock(queue.mutex_);
            queue.is_polling_ = false;
        }
        Queue &queue;
    };

    uint64_t add(Handler handler) {
        std::lock_guard lock(mutex_);
        if (free_tokens_.empty()) {
            handlers_.push_back(std::move(handler));
            return handlers_.size() - 1;
        }
        uint64_t token = free_tokens_.back();
        free_tokens_.pop_back();
        handlers_[token] = std::move(handler);
        return token;
    }

    Handler &find(uint64_t token) {
        std::lock_guard lock(mutex_);
        return handlers_[token];
    }

    Handler take(uint64_t token) {
        std::lock_guard lock(mutex_);
        free_tokens_.push_back(token);
        return std::exchange(handlers_[token], nullptr);
    }

    std::mutex mutex_;
    // A token is an index. A deque does not move the handler of a subscription when it grows.
    std::deque<Handler> handlers_;
    std::vector<uint64_t> free_tokens_;
    bool is_polling_ = false;
    detail::Handle<raftyard_queue, raftyard_queue_free> queue_{detail::create<raftyard_queue>(raftyard_queue_new)};
    const raftyard_result *const *results_ = nullptr;
    size_t remaining_ = 0;
};

} // namespace raftyard
